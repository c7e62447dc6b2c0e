// A model of acquire, renewal, healing, release and withdrawal on a quorum. Nodes run protocol/protocol.ts, votes are
// counted by stores/quorum/leases/vote.ts, and clients imitate stores/quorum. Messages may be delayed, reordered or
// lost, and a node may lose its data. States that differ only in the order of the nodes count as one.
//
// Each guard can be switched off. A rule must then break, which shows that the guard is needed and the model sees it.
import type { RenewOutcome } from '../../../../src/protocol/contract.js'
import * as protocol from '../../../../src/protocol/protocol.js'
import {
  countVotes,
  decideAcquire,
  decideRenewal,
  isHeldByAnother,
  majorityOf,
  type Vote,
  winsSplitVote,
} from '../../../../src/stores/quorum/leases/vote.js'
import type { Model } from '../../../protocol/model/explorer.js'
import {
  EMPTY_KEY_STATE,
  NOW,
  normalizeKeyState,
  rules,
  serializeKeyState,
  tick,
} from '../../../protocol/model/key-store.js'
import {
  addMessage,
  clearVotes,
  createMessage,
  DEFERRED_RELEASE,
  hasAcquireInFlight,
  isBeingEnded,
  isRequest,
  PENDING_VOTE,
  removeMessage,
  replaceAt,
  serializeOutcome,
  serializeVote,
  setRenewal,
  setStrayVote,
  setVote,
  toVote,
  VOTE_RELEASE,
} from './messages.js'
import { normalizeState } from './normalize.js'
import type { Answer, Client, Guard, Message, NodeState, Rule, Scope, State } from './state.js'

type ReportViolation = (rule: Rule, why: string) => void
type AddStep = (action: string, next: State) => void

/** The fields of a client that belong to its current claim, as they are between claims. */
const CLAIM_DEFAULTS = {
  sequence: 0,
  proposedToken: 0,
  ticksLeft: 0,
  token: 0,
  renewalTicksLeft: 0,
  isRenewalConfirmed: false,
  wasOvertaken: false,
} satisfies Partial<Client>

/** Stands in for a node that is not asked, because the claim is being ended there. */
const CLAIM_ENDED_VOTE: Vote = {
  is: 'held',
  held: { is: 'held', because: 'ended', holder: '', token: 0, remainingMs: 0 },
}

const mapNodes = (state: State, update: (node: NodeState) => NodeState): State => ({
  ...state,
  nodes: state.nodes.map(update),
})

const setNode = (state: State, nodeIndex: number, node: NodeState): State => ({
  ...state,
  nodes: replaceAt(state.nodes, nodeIndex, node),
})

const updateClient = (state: State, clientIndex: number, changes: Partial<Client>): State => ({
  ...state,
  clients: state.clients.map((client, i) => (i === clientIndex ? { ...client, ...changes } : client)),
})

const serializeNode = ({ record, ticksWithoutVote, messages, votes, renewals, hasStrayVote }: NodeState): string =>
  [
    serializeKeyState(record),
    ticksWithoutVote,
    hasStrayVote.map(Number).join(''),
    messages.map(({ text }) => text).join(','),
    votes.map(serializeVote).join(','),
    renewals.map(serializeOutcome).join(','),
  ].join('|')

const serializeClient = (client: Client): string => Object.values(client).join(',')

export function createQuorumModel(scope: Scope, disabledGuards: readonly Guard[] = []): Model<State> {
  const isEnabled = (guard: Guard) => !disabledGuards.includes(guard)
  const majority = scope.majority ?? majorityOf(scope.nodeCount)
  const { ttl, allNodesRespond = false, lateReplies = false, lateEnds = false } = scope

  const idByText = new Map<string, number>()
  const idByPart = new WeakMap<object, number>()
  /** Gives equal nodes or clients the same number. States share these parts, so most need no serialization. */
  const intern = <Part extends object>(part: Part, serialize: (part: Part) => string): number => {
    let id = idByPart.get(part)
    if (id !== undefined) return id

    const text = serialize(part)
    id = idByText.get(text) ?? idByText.size
    idByText.set(text, id)
    idByPart.set(part, id)
    return id
  }
  const nodeId = (node: NodeState) => intern(node, serializeNode)
  const clientId = (client: Client) => intern(client, serializeClient)

  // What a node does

  /** Applies a request, and puts its reply in flight. Releases and withdrawals have no reply. */
  function applyRequest(nodeBefore: NodeState, request: Message): NodeState {
    const node = removeMessage(nodeBefore, request)
    const { claim, clientIndex, sequence, tokenFloor } = request
    const replyFields = { clientIndex, claim, sequence, tokenFloor: 0 }
    const isRestarted = node.ticksWithoutVote > 0

    if (request.kind === 'acquire' || request.kind === 'heal') {
      // A claim begins with the name of its client. Naming holders would multiply the states of the other scopes.
      const holder = allNodesRespond && isEnabled('comparesHolders') ? node.record.claim.slice(0, 1) : ''
      const acquireRequest = { key: 'k', claim, holder: '', ttlMs: ttl, tokenFloor }
      const { state: record, answer: nodeAnswer } = protocol.acquire(node.record, acquireRequest, NOW, rules)
      const answer: Answer =
        nodeAnswer.is === 'held'
          ? { is: 'held', because: nodeAnswer.because, token: nodeAnswer.token, holder }
          : isRestarted && request.kind === 'acquire'
            ? { is: 'restarted' }
            : { is: 'granted', token: nodeAnswer.token }
      const reply = createMessage({ ...replyFields, kind: request.kind === 'heal' ? 'healed' : 'answer', answer })
      return addMessage({ ...node, record: normalizeKeyState(record) }, reply)
    }

    if (request.kind === 'renew') {
      const { state: record, answer } = protocol.renew(node.record, { claim, ttlMs: ttl }, NOW)
      const hasNoVote = isRestarted && answer.is === 'renewed' && isEnabled('waitsAfterLossInRenewals')
      const outcome: RenewOutcome = hasNoVote ? { is: 'unknown', cause: '' } : answer
      const reply = createMessage({ ...replyFields, kind: 'renewed', outcome })
      return addMessage({ ...node, record: normalizeKeyState(record) }, reply)
    }

    return applyEnd(node, request)
  }

  /** Applies a release or withdrawal. */
  function applyEnd(node: NodeState, { kind, claim }: Pick<Message, 'kind' | 'claim'>): NodeState {
    if (kind === 'release')
      return { ...node, record: normalizeKeyState(protocol.release(node.record, claim, NOW).state) }

    const { state: record } = protocol.withdraw(node.record, claim, NOW, rules)
    const keptRecord = isEnabled('remembersEnded') ? record : { ...record, ended: [], lastEnded: '' }
    return { ...node, record: normalizeKeyState(keptRecord) }
  }

  // What a client does

  /** Sends a release or withdrawal. Unless the scope has `lateEnds`, the node applies it immediately. */
  const sendEnd = (node: NodeState, clientIndex: number, claim: string, kind: 'release' | 'withdraw', sequence = 0) =>
    lateEnds
      ? addMessage(node, createMessage({ kind, clientIndex, claim, sequence, tokenFloor: 0 }))
      : applyEnd(node, { kind, claim })

  const sendWithdrawal = (node: NodeState, clientIndex: number, claim: string): NodeState =>
    isBeingEnded(node, claim) || !isEnabled('withdraws') ? node : sendEnd(node, clientIndex, claim, 'withdraw')

  function sendAcquire(node: NodeState, clientIndex: number, { claim, sequence }: Client, tokenFloor: number) {
    const request = createMessage({ kind: 'acquire', clientIndex, claim, sequence, tokenFloor })
    return addMessage(setVote(node, clientIndex, PENDING_VOTE), request)
  }

  /** Ends a claim that was not granted. A received vote is released, unless an acquire of the claim is in flight. */
  function undoVote(node: NodeState, clientIndex: number, claim: string, vote = node.votes[clientIndex]): NodeState {
    const isVoteFinal = !hasAcquireInFlight(node, claim) || !isEnabled('withdrawsInFlight')
    if (vote?.is === 'held' && isVoteFinal && node.hasStrayVote[clientIndex] !== true) return node
    if (vote?.is !== 'granted' || !isVoteFinal || !isEnabled('withdraws'))
      return sendWithdrawal(node, clientIndex, claim)
    return isBeingEnded(node, claim) ? node : sendEnd(node, clientIndex, claim, 'release', VOTE_RELEASE)
  }

  /** Abandons the client's claim on every node. */
  function giveUp(state: State, clientIndex: number): State {
    const claim = state.clients[clientIndex]?.claim ?? ''
    const undone = mapNodes(state, (node) => clearVotes(undoVote(node, clientIndex, claim), clientIndex))
    return updateClient(undone, clientIndex, { ...CLAIM_DEFAULTS, is: 'idle', claim: '' })
  }

  /** Applies `changes` to the client, and sends its acquire to all nodes. */
  function startAttempt(state: State, clientIndex: number, changes: Partial<Client>): State {
    const started = updateClient(state, clientIndex, { ...changes, is: 'acquiring', ticksLeft: ttl })
    const client = started.clients[clientIndex] as Client
    return mapNodes(started, (node) =>
      isEnabled('endingHasNoVote') && isBeingEnded(node, client.claim)
        ? setVote(node, clientIndex, CLAIM_ENDED_VOTE)
        : sendAcquire(node, clientIndex, client, client.proposedToken),
    )
  }

  function tallyVotes(state: State, clientIndex: number, reportViolation: ReportViolation): State {
    const client = state.clients[clientIndex] as Client
    const votes = state.nodes.map((node) => node.votes[clientIndex] as Vote)
    let decision = decideAcquire(votes, majority)
    if (decision.is === 'raise' && !isEnabled('writesBack')) decision = { is: 'granted', token: decision.token }
    if (!isEnabled('waitsForPendingVotes') && countVotes(votes, 'held') > scope.nodeCount - majority)
      decision = { is: 'impossible', refused: true }
    if (decision.is === 'open') return state

    // The greatest token is written back to the nodes that have granted a smaller one.
    if (decision.is === 'raise') {
      const { token } = decision
      return mapNodes(state, (node) => {
        const vote = node.votes[clientIndex] as Vote
        return vote.is === 'granted' && vote.granted.token < token
          ? sendAcquire(node, clientIndex, client, token)
          : node
      })
    }

    if (decision.is === 'granted') {
      if (client.ticksLeft === 0 && isEnabled('checksDeadline')) return giveUp(state, clientIndex)

      const { token } = decision
      const { greatestToken, lastGrantedClaim } = state
      if (token <= greatestToken && lastGrantedClaim !== client.claim)
        reportViolation(
          'token regression',
          `${client.claim} is granted ${token} after ${greatestToken} of ${lastGrantedClaim}`,
        )
      const granted = { ...state, greatestToken: Math.max(token, greatestToken), lastGrantedClaim: client.claim }
      if (client.ticksLeft === 0) return giveUp(granted, clientIndex)
      return updateClient(granted, clientIndex, { is: 'held', token })
    }

    // The winner of a split vote asks the refusing nodes again.
    if (client.retriesLeft > 0 && winsSplitVote(votes, majority)) {
      const retried = mapNodes(state, (node) => {
        const vote = node.votes[clientIndex]
        const mayStillGrant = vote?.is === 'held' && vote.held.because !== 'ended'
        return mayStillGrant ? sendAcquire(node, clientIndex, client, client.proposedToken) : node
      })
      return updateClient(retried, clientIndex, { retriesLeft: client.retriesLeft - 1 })
    }

    // The refusal is final if the claim has no vote, or another claim has a majority.
    if (decision.refused && (!votes.some((vote) => vote.is === 'granted') || isHeldByAnother(votes, majority))) {
      const mustUndo = (node: NodeState) =>
        node.votes[clientIndex]?.is === 'failed' ||
        (node.votes[clientIndex]?.is === 'granted' && isEnabled('undoesVotes')) ||
        (node.hasStrayVote[clientIndex] === true && isEnabled('undoesStrayVotes'))
      const undone = mapNodes(state, (node) =>
        mustUndo(node) ? setStrayVote(undoVote(node, clientIndex, client.claim), clientIndex, false) : node,
      )
      return updateClient(undone, clientIndex, { is: 'refused' })
    }

    return giveUp(state, clientIndex)
  }

  function receiveReply(state: State, nodeIndex: number, reply: Message, reportViolation: ReportViolation): State {
    const { clientIndex, claim, sequence, answer, outcome } = reply
    const client = state.clients[clientIndex] as Client
    const node = removeMessage(state.nodes[nodeIndex] as NodeState, reply)
    const withNode = (updatedNode: NodeState) => setNode(state, nodeIndex, updatedNode)
    const isCurrentClaim = client.claim === claim
    const isAcquiring = isCurrentClaim && client.is === 'acquiring'
    const isHeld = isCurrentClaim && client.is === 'held'

    if (reply.kind === 'answer') {
      if (isAcquiring && client.sequence === sequence && answer !== undefined)
        return tallyVotes(withNode(setVote(node, clientIndex, toVote(answer))), clientIndex, reportViolation)

      // A late vote is kept if the lease was granted, and undone if it was refused.
      const isRefused = isCurrentClaim ? client.is === 'refused' : claim === client.refusedClaim
      if (isRefused && answer !== undefined && answer.is !== 'held' && isEnabled('undoesLateVotes'))
        return withNode(undoVote(node, clientIndex, claim, toVote(answer)))
      const isStrayVote = isAcquiring && answer?.is !== 'held'
      return withNode(isStrayVote ? setStrayVote(node, clientIndex, true) : node)
    }

    if (reply.kind === 'healed') {
      const isGrantedTooLate = !isHeld && answer?.is === 'granted'
      return withNode(isGrantedTooLate ? sendWithdrawal(node, clientIndex, claim) : node)
    }

    if (!isHeld || client.sequence !== sequence || outcome === undefined) return withNode(node)
    const nodeWithOutcome = setRenewal(node, clientIndex, outcome)
    if (client.isRenewalConfirmed) return withNode(healIfMissing(nodeWithOutcome, clientIndex, client))
    return tallyRenewals(withNode(nodeWithOutcome), clientIndex, reportViolation)
  }

  function healIfMissing(node: NodeState, clientIndex: number, { claim, token }: Client): NodeState {
    const outcome = node.renewals[clientIndex]
    if (outcome?.is !== 'lost' || outcome.reason !== 'expired' || isBeingEnded(node, claim)) return node
    const request = createMessage({ kind: 'heal', clientIndex, claim, sequence: 0, tokenFloor: token })
    return node.messages.some(({ text }) => text === request.text) ? node : addMessage(node, request)
  }

  function tallyRenewals(state: State, clientIndex: number, reportViolation: ReportViolation): State {
    const client = state.clients[clientIndex] as Client
    const { claim, token, ticksLeft, renewalTicksLeft } = client
    if (renewalTicksLeft === 0) return state
    const outcomes = state.nodes.map((node) => node.renewals[clientIndex])
    const decision = decideRenewal(outcomes, majority)
    if (decision === undefined) return state

    if (decision.is === 'lost' && isEnabled('neverRevives')) {
      const withdrawn = mapNodes(state, (node) => {
        const hasLostLease = node.renewals[clientIndex]?.is === 'lost'
        return clearVotes(hasLostLease ? node : sendWithdrawal(node, clientIndex, claim), clientIndex)
      })
      return updateClient(withdrawn, clientIndex, { ...CLAIM_DEFAULTS, is: 'lost' })
    }

    if (client.wasOvertaken) {
      const why = `${claim} (${token}) continues after ${state.greatestToken} of ${state.lastGrantedClaim} was granted`
      reportViolation('revived lease', why)
    }

    // Without the guard `neverRevives`, a lost lease is healed too.
    const healed = mapNodes(state, (node) => healIfMissing(node, clientIndex, client))
    const isRenewed = decision.is === 'renewed'
    return updateClient(healed, clientIndex, {
      ticksLeft: isRenewed ? Math.max(ticksLeft, renewalTicksLeft) : ticksLeft,
      isRenewalConfirmed: isRenewed,
    })
  }

  /** On a node with an acquire in flight, the release either waits for the reply or is replaced by a withdrawal. */
  function release(state: State, clientIndex: number, ifAcquireInFlight: 'wait' | 'withdraw'): State {
    const { claim } = state.clients[clientIndex] as Client
    const releaseOnNode = (node: NodeState): NodeState => {
      if (!hasAcquireInFlight(node, claim) || !isEnabled('releaseWaitsForAcquire'))
        return sendEnd(node, clientIndex, claim, 'release')
      if (ifAcquireInFlight === 'withdraw') return sendWithdrawal(node, clientIndex, claim)
      return addMessage(
        node,
        createMessage({ kind: 'release', clientIndex, claim, sequence: DEFERRED_RELEASE, tokenFloor: 0 }),
      )
    }

    const released = mapNodes(state, (node) => clearVotes(releaseOnNode(node), clientIndex))
    return updateClient(released, clientIndex, { ...CLAIM_DEFAULTS, is: 'idle', claim: '' })
  }

  function startRenewal(state: State, clientIndex: number): State {
    const client = state.clients[clientIndex] as Client
    const sequence = client.sequence + 1
    const request = createMessage({ kind: 'renew', clientIndex, claim: client.claim, sequence, tokenFloor: 0 })

    const sent = mapNodes(state, (node) => addMessage(setRenewal(node, clientIndex, undefined), request))
    return updateClient(sent, clientIndex, {
      renewalsLeft: client.renewalsLeft - 1,
      renewalTicksLeft: ttl,
      isRenewalConfirmed: false,
      sequence,
      wasOvertaken: state.greatestToken > client.token,
    })
  }

  // The possible steps

  /** Any one of the node's messages may be delivered next, or the node may lose its data. */
  function addNodeSteps(state: State, nodeIndex: number, addStep: AddStep, reportViolation: ReportViolation): void {
    const node = state.nodes[nodeIndex] as NodeState
    const name = `node ${nodeIndex}`

    const seenTexts = new Set<string>()
    for (const message of node.messages) {
      const { text } = message
      if (seenTexts.has(text)) continue
      seenTexts.add(text)
      if (message.sequence === DEFERRED_RELEASE && hasAcquireInFlight(node, message.claim)) continue
      if (!isRequest(message)) {
        if (lateReplies)
          addStep(`client receives ${text} from ${name}`, receiveReply(state, nodeIndex, message, reportViolation))
        continue
      }

      const updatedNode = applyRequest(node, message)
      const applied = setNode(state, nodeIndex, updatedNode)
      const reply = updatedNode.messages.find((other) => !node.messages.includes(other))
      if (reply === undefined || lateReplies) {
        addStep(`${name} applies ${text}`, applied)
        continue
      }

      // Without `lateReplies`, the reply is either lost or received in the same step.
      if (state.lostRepliesLeft > 0)
        addStep(`${name} applies ${text}, reply lost`, { ...applied, lostRepliesLeft: state.lostRepliesLeft - 1 })
      addStep(`${name} answers ${text} with ${reply.text}`, receiveReply(applied, nodeIndex, reply, reportViolation))
    }

    if (state.lossesLeft > 0 && node.record !== EMPTY_KEY_STATE) {
      const emptyNode = { ...node, record: EMPTY_KEY_STATE, ticksWithoutVote: isEnabled('waitsAfterLoss') ? ttl : 0 }
      addStep(`${name} loses its data`, { ...setNode(state, nodeIndex, emptyNode), lossesLeft: state.lossesLeft - 1 })
    }
  }

  function addClientSteps(state: State, clientIndex: number, addStep: AddStep): void {
    const client = state.clients[clientIndex] as Client
    const name = `client ${clientIndex}`
    const isAwaitingNodes = ({ claim }: Client) => state.nodes.some((node) => hasAcquireInFlight(node, claim))
    const mustFinishAcquire = (anyClient: Client) => scope.uninterruptedAcquires === true && isAwaitingNodes(anyClient)

    const isBlockedByOther = state.clients.some((other) => other !== client && mustFinishAcquire(other))
    const isUndoing = state.nodes.some(({ messages }) =>
      messages.some((message) => message.clientIndex === clientIndex),
    )
    const mayStartClaim = !allNodesRespond || (client.is === 'idle' && !(isUndoing && isEnabled('waitsForUndoing')))
    const isBetweenClaims = client.is !== 'acquiring' && client.is !== 'held'
    if (isBetweenClaims && client.acquiresLeft > 0 && !isBlockedByOther && mayStartClaim) {
      const claim = `${'abc'[clientIndex]}${client.acquiresLeft}`
      const claimCount = state.claimCount + 1
      const changes = {
        ...CLAIM_DEFAULTS,
        lostClaim: client.is === 'lost' ? client.claim : client.lostClaim,
        refusedClaim: client.is === 'refused' ? client.claim : client.refusedClaim,
        claim,
        acquiresLeft: client.acquiresLeft - 1,
        sequence: 1,
        proposedToken: scope.risingTokens === true ? claimCount * 10 : 0,
      }
      addStep(`${name} acquires as ${claim}`, startAttempt({ ...state, claimCount }, clientIndex, changes))
    }

    if ((client.is === 'acquiring' || client.is === 'refused') && client.retriesLeft > 0 && !allNodesRespond) {
      const changes = { retriesLeft: client.retriesLeft - 1, sequence: client.sequence + 1 }
      addStep(`${name} retries`, startAttempt(state, clientIndex, changes))
    }

    if (client.is === 'acquiring' && scope.waitsUntilDeadline !== true)
      addStep(`${name} gives up`, giveUp(state, clientIndex))

    if (client.is === 'held' && !mustFinishAcquire(client)) {
      addStep(`${name} releases`, release(state, clientIndex, 'withdraw'))
      if (isEnabled('releaseWaitsForAcquire') && isAwaitingNodes(client))
        addStep(`${name} releases, and waits for its acquires in flight`, release(state, clientIndex, 'wait'))
      if (client.renewalsLeft > 0) addStep(`${name} renews`, startRenewal(state, clientIndex))
    }
  }

  function advanceOneTick(state: State): State {
    let later: State = {
      ...state,
      nodes: state.nodes.map((node) => ({
        ...node,
        record: node.record === EMPTY_KEY_STATE ? EMPTY_KEY_STATE : tick(node.record),
        ticksWithoutVote: Math.max(0, node.ticksWithoutVote - 1),
      })),
      clients: state.clients.map((client) => {
        const ticksLeft = Math.max(0, client.ticksLeft - 1)
        const renewalTicksLeft = Math.max(0, client.renewalTicksLeft - 1)
        if (client.is === 'held' && ticksLeft === 0) return { ...client, ...CLAIM_DEFAULTS, is: 'lost' }
        return { ...client, ticksLeft, renewalTicksLeft }
      }),
    }

    // A client that cannot be granted any more gives up.
    if (isEnabled('checksDeadline'))
      for (const [clientIndex, client] of later.clients.entries())
        if (client.is === 'acquiring' && client.ticksLeft === 0) later = giveUp(later, clientIndex)
    return later
  }

  return {
    start: {
      nodes: Array.from({ length: scope.nodeCount }, (_, i) => ({
        record: { ...EMPTY_KEY_STATE, token: scope.initialTokens?.[i] ?? 0 },
        ticksWithoutVote: 0,
        messages: [],
        votes: scope.clients.map(() => PENDING_VOTE),
        renewals: scope.clients.map(() => undefined),
        hasStrayVote: scope.clients.map(() => false),
      })),
      clients: scope.clients.map(({ acquires, retries = 0, renewals = 0 }) => ({
        is: 'idle',
        claim: '',
        lostClaim: '',
        refusedClaim: '',
        acquiresLeft: acquires,
        retriesLeft: retries,
        renewalsLeft: renewals,
        ...CLAIM_DEFAULTS,
      })),
      lossesLeft: scope.losses ?? 0,
      greatestToken: 0,
      lastGrantedClaim: '',
      claimCount: 0,
      lostRepliesLeft: scope.lostReplies ?? 0,
    },

    key(state) {
      const nodeIds = state.nodes.map(nodeId).sort((a, b) => a - b)
      const { lossesLeft, lostRepliesLeft, greatestToken, lastGrantedClaim } = state
      const claimCount = scope.risingTokens === true ? state.claimCount : ''
      const counters = `${lossesLeft}.${lostRepliesLeft}.${greatestToken}.${lastGrantedClaim}.${claimCount}`
      return `${nodeIds.join('.')};${state.clients.map(clientId).join('.')};${counters}`
    },

    check(state, reportViolation) {
      const holders = state.clients.filter((client) => client.is === 'held' && client.ticksLeft > 0)
      if (holders.length > 1) reportViolation('two holders', holders.map(({ claim }) => claim).join(' and '))

      if (allNodesRespond && state.clients.every(({ is }) => is === 'refused'))
        reportViolation('all refused', 'the key is free, and every client was refused')

      // A node that lost its data may grant a withdrawn claim, which leaves an orphaned lease for one TTL.
      if ((scope.losses ?? 0) > 0) return
      for (const { record, messages } of state.nodes) {
        if (!protocol.isHeld(record, NOW)) continue
        const hasOwner = state.clients.some(
          ({ claim, lostClaim, is }) => lostClaim === record.claim || (claim === record.claim && is !== 'refused'),
        )
        if (!hasOwner && !messages.some(({ claim }) => claim === record.claim))
          reportViolation(
            'orphaned lease',
            `a node keeps ${record.claim}, whose client has given up and has no message in flight`,
          )
      }
    },

    next(state, addStep, reportViolation) {
      if (allNodesRespond && state.greatestToken > 0) return // a client was granted the key
      const addNormalizedStep: AddStep = (action, next) => addStep(action, normalizeState(next))

      const seenNodeIds = new Set<number>()
      for (const [nodeIndex, node] of state.nodes.entries()) {
        const id = nodeId(node)
        if (seenNodeIds.has(id)) continue // equal nodes have the same steps
        seenNodeIds.add(id)
        addNodeSteps(state, nodeIndex, addNormalizedStep, reportViolation)
      }

      for (const clientIndex of state.clients.keys()) addClientSteps(state, clientIndex, addNormalizedStep)
      if (!allNodesRespond) addNormalizedStep('time passes', advanceOneTick(state))
    },
  }
}
