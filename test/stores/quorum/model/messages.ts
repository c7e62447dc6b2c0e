// The messages of the quorum model, and the immutable updates of a node's messages and votes.
import type { Vote } from '../../../../src/stores/quorum/leases/vote.js'
import type { Answer, Message, NodeState } from './state.js'

/** The `sequence` of a release that is sent only when no acquire of its claim is in flight to the node any more. */
export const DEFERRED_RELEASE = -1
/** The `sequence` of a release that undoes one vote. */
export const VOTE_RELEASE = -2
export const PENDING_VOTE: Vote = { is: 'pending' }

export const isRequest = ({ kind }: Message) => kind !== 'answer' && kind !== 'healed' && kind !== 'renewed'

function serializeAnswer(answer: Answer | undefined): string {
  if (answer === undefined) return ''
  if (answer.is === 'restarted') return 's'
  return `${answer.is[0]}${answer.token}${answer.is === 'held' ? answer.because[0] + answer.holder : ''}`
}

export const serializeOutcome = (outcome: Message['outcome']): string =>
  outcome === undefined ? '' : outcome.is === 'lost' ? outcome.reason : outcome.is

export function serializeVote(vote: Vote): string {
  if (vote.is === 'granted') return `g${vote.granted.token}`
  if (vote.is === 'held') return `h${vote.held.because[0]}${vote.held.token}${vote.held.holder}`
  return vote.is
}

export function createMessage(fields: Omit<Message, 'text'>): Message {
  const { kind, clientIndex, claim, sequence, tokenFloor, answer, outcome } = fields
  const header = `${kind[0]}${kind[1]}${clientIndex}${claim}${sequence}.${tokenFloor}`
  return { ...fields, text: `${header}${serializeAnswer(answer)}${serializeOutcome(outcome)}` }
}

export function toVote(answer: Answer): Vote {
  if (answer.is === 'restarted') return { is: 'failed', error: undefined as never, applied: 'yes' }
  if (answer.is === 'granted') return { is: 'granted', granted: { is: 'granted', token: answer.token, ttlMs: 0 } }
  return { is: 'held', held: { ...answer, remainingMs: 0 } }
}

export const replaceAt = <T>(values: readonly T[], index: number, value: T): T[] =>
  values.map((oldValue, i) => (i === index ? value : oldValue))

/** Keeps the messages sorted, so that the order in which they were sent makes no difference between states. */
export const addMessage = (node: NodeState, message: Message): NodeState => ({
  ...node,
  messages: [...node.messages, message].sort((a, b) => (a.text < b.text ? -1 : 1)),
})

export const removeMessage = (node: NodeState, message: Message): NodeState => ({
  ...node,
  messages: node.messages.filter((other) => other !== message),
})

export const setVote = (node: NodeState, clientIndex: number, vote: Vote): NodeState => ({
  ...node,
  votes: replaceAt(node.votes, clientIndex, vote),
})

export const setStrayVote = (node: NodeState, clientIndex: number, hasStrayVote: boolean): NodeState => ({
  ...node,
  hasStrayVote: replaceAt(node.hasStrayVote, clientIndex, hasStrayVote),
})

export const setRenewal = (node: NodeState, clientIndex: number, outcome: Message['outcome']): NodeState => ({
  ...node,
  renewals: replaceAt(node.renewals, clientIndex, outcome),
})

export const clearVotes = (node: NodeState, clientIndex: number): NodeState =>
  setRenewal(setVote(node, clientIndex, PENDING_VOTE), clientIndex, undefined)

/** Whether a withdrawal of the claim, or a release of its vote, is in flight to the node. */
export const isBeingEnded = (node: NodeState, claim: string) =>
  node.messages.some(
    (message) =>
      message.claim === claim &&
      (message.kind === 'withdraw' || (message.kind === 'release' && message.sequence === VOTE_RELEASE)),
  )

const ACQUIRE_KINDS: readonly Message['kind'][] = ['acquire', 'answer', 'heal', 'healed']

/** Whether an acquire of the claim or its reply is in flight. Healing sends an acquire too. */
export const hasAcquireInFlight = (node: NodeState, claim: string) =>
  node.messages.some((message) => message.claim === claim && ACQUIRE_KINDS.includes(message.kind))
