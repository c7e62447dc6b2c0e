// The state of the lease model, and functions that copy and compare it.
import { type KeyState, serializeKeyState } from './key-store.js'

export interface Message {
  readonly kind: 'acquire' | 'renew' | 'release' | 'withdraw' | 'granted' | 'refused' | 'renewed' | 'lost' | 'released'
  /** The client that sends the request, or receives the response. */
  readonly clientIndex: number
  readonly claim: string
  /** The number of the claim's attempt or renewal. A release has 2 if an acquire was unanswered, and otherwise 1. */
  readonly sequence: number
  /** The claim that ends in the same step: by a handover, or by a renewal that takes its place. */
  readonly replaces: string
  readonly token: number
  /** Describes the message in a counterexample, and identifies it in the state's key. */
  readonly text: string
}

export const isRequest = ({ kind }: Pick<Message, 'kind'>) =>
  kind === 'acquire' || kind === 'renew' || kind === 'release' || kind === 'withdraw'

/** A lost lease: its work may still be stopping, and its claim may have to be withdrawn. */
export interface LostLease {
  claim: string
  /** The previous claim of a local handover that the store never confirmed. */
  previousClaim: string
  expiry: number
  pendingAcquires: number
  pendingRenewals: number
  mustWithdraw: boolean
}

/** All times are in ticks from now, by the client's own clock. */
export interface Client {
  phase: 'idle' | 'acquiring' | 'held' | 'releasing'
  claim: string
  /** The number of the current attempt, and the ticks until its deadline. Earlier attempts have timed out. */
  attempt: number
  attemptDeadline: number
  /** For each renewal, the ticks until the deadline that it would set. */
  renewalDeadlines: number[]
  /** Requests that may still be in flight. */
  pendingAcquires: number
  pendingRenewals: number
  /** Whether the store has granted the claim, or may still grant it, so that it has to be withdrawn. */
  mayBeGranted: boolean
  /** The claim that the current acquire takes over from. */
  replaces: string
  /** The previous claim of a local handover, until the store confirms it. */
  previousClaim: string
  /** The client stops work at `deadline`. `expiry` is later by the margin. */
  deadline: number
  expiry: number
  token: number
  lost: LostLease[]
  /** The token with which it is about to write, or 0. It is negated once a separate read of the fence has passed. */
  writeToken: number
  claimCount: number
  /** Ticks until its clock may lose another tick. */
  ticksUntilDrift: number
  /** Caches `serializeClient`. Empty after a change. */
  serialized: string
  /** How many more steps of each kind it may take. */
  budget: { acquire: number; repeat: number; renew: number; handOver: number; handOverLocally: number; write: number }
}

export interface State {
  store: KeyState
  inFlight: Message[]
  clients: Client[]
  /** The highest token granted, and claims whose end the store has processed. */
  highestToken: number
  ended: string[]
  /** The last claim that was lost with all its requests answered. It may simply expire, and is not an orphan. */
  claimLeftToExpire: string
  fence: { token: number; claim: string } | undefined
  highestWrittenToken: number
  /** How many more of these events may happen. */
  duplicates: number
  revocations: number
  prunings: number
}

export const idleClientFields = () => ({
  phase: 'idle' as Client['phase'],
  claim: '',
  attempt: 0,
  attemptDeadline: 0,
  renewalDeadlines: [] as number[],
  pendingAcquires: 0,
  pendingRenewals: 0,
  mayBeGranted: false,
  replaces: '',
  previousClaim: '',
  deadline: 0,
  expiry: 0,
  token: 0,
})

export const clientName = (clientIndex: number) => 'ABC'[clientIndex] ?? '?'

export function send(
  next: State,
  { kind, clientIndex, claim, sequence = 0, replaces = '', token = 0 }: MessageFields,
): void {
  const sequenceText = sequence > 1 ? ` (${sequence})` : ''
  const text = `${kind} ${claim}${sequenceText}${replaces && ` for ${replaces}`}${token > 0 ? ` with ${token}` : ''}`
  next.inFlight.push({ kind, clientIndex, claim, sequence, replaces, token, text })
}
type MessageFields = Pick<Message, 'kind' | 'clientIndex' | 'claim'> & Partial<Message>

/** The store has processed the end of a claim. */
export function markClaimEnded(next: State, claim: string): void {
  if (!next.ended.includes(claim)) next.ended = [...next.ended, claim].sort()
}

/** A shallow copy. Call `cloneClientForUpdate` before changing one of its clients. */
export const copyState = (state: State): State => ({
  ...state,
  inFlight: [...state.inFlight],
  clients: [...state.clients],
})

/** Replaces a client of `next` with a copy that is safe to change, and returns it. */
export function cloneClientForUpdate(next: State, clientIndex: number): Client {
  const client = next.clients[clientIndex]
  if (client === undefined) throw new Error('no such client')
  const clone = {
    ...client,
    serialized: '',
    renewalDeadlines: [...client.renewalDeadlines],
    lost: client.lost.map((lost) => ({ ...lost })),
    budget: { ...client.budget },
  }
  next.clients[clientIndex] = clone
  return clone
}

/** States share their unchanged clients, so each client is serialized only once. */
function serializeClient(client: Client): string {
  if (client.serialized !== '') return client.serialized
  const {
    phase,
    claim,
    renewalDeadlines,
    pendingAcquires,
    pendingRenewals,
    mayBeGranted,
    replaces,
    previousClaim,
    lost,
    budget,
  } = client
  let text = `|${phase}${claim},${client.attempt},${client.attemptDeadline},${renewalDeadlines.join('.')},`
  text += `${pendingAcquires},${pendingRenewals},${mayBeGranted},${replaces},${previousClaim},`
  text += `${client.deadline},${client.expiry},${client.token},${client.writeToken},`
  text += `${client.claimCount},${client.ticksUntilDrift},`
  text += `${budget.acquire}${budget.repeat}${budget.renew}${budget.handOver}${budget.handOverLocally}${budget.write}`
  for (const lease of lost) {
    text += `,${lease.claim},${lease.previousClaim},${lease.expiry},`
    text += `${lease.pendingAcquires},${lease.pendingRenewals},${lease.mustWithdraw}`
  }

  client.serialized = text
  return text
}

export function serializeState(state: State): string {
  let text = serializeKeyState(state.store)
  for (const messageText of state.inFlight.map((message) => message.text).sort()) text += `;${messageText}`
  for (const client of state.clients) text += serializeClient(client)

  const { highestToken, ended, claimLeftToExpire, fence, highestWrittenToken, duplicates, revocations, prunings } =
    state
  text += `|${highestToken},${ended.join('.')},${claimLeftToExpire},${fence?.token},${highestWrittenToken},`
  return `${text}${duplicates},${revocations},${prunings}`
}
