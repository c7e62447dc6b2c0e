// A model of acquire, renewal, healing, release and withdrawal at a quorum. Nodes run protocol/protocol.ts, votes are
// judged by stores/quorum/leases/vote.ts, and clients imitate stores/quorum. Messages may be delayed, reordered or lost, and a
// node may lose its data. States that differ only in the order of the nodes count as one.
//
// Each guard can be switched off. A rule must then break, which shows that the guard is needed and the model sees it.
import type { Granted, RenewOutcome } from '../../../../src/protocol/contract.js'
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
import type { Answer, Client, Guard, Message, NodeState, Rule, Scope, State } from './state.js'

const NOTHING: RenewOutcome | undefined = undefined
/** A release that is sent only when nothing of its claim is on its way to the node any more. */
const HELD_BACK = -1
/** A release that undoes one vote. */
const TAKEN_BACK = -2
const PENDING: Vote = { is: 'pending' }
const isRequest = ({ kind }: Message) => kind !== 'answer' && kind !== 'healed' && kind !== 'renewed'

const voteText = (vote: Vote): string =>
  vote.is === 'granted'
    ? `g${vote.granted.token}`
    : vote.is === 'held'
      ? `h${vote.held.because[0]}${vote.held.token}${vote.held.holder}`
      : vote.is

export function createQuorumModel(scope: Scope, off: readonly Guard[] = []): Model<State> {
  const on = (guard: Guard) => !off.includes(guard)
  const majority = scope.majority ?? majorityOf(scope.nodes)
  const { ttl } = scope

  const message = (part: Omit<Message, 'text'>): Message => {
    const { kind, client, claim, n, floor, answer, outcome } = part
    const said =
      answer === undefined
        ? ''
        : answer.is === 'silent'
          ? 's'
          : `${answer.is[0]}${answer.token}${answer.is === 'held' ? answer.because[0] + answer.holder : ''}`
    const renewal = outcome === undefined ? '' : outcome.is === 'lost' ? outcome.reason : outcome.is
    return { ...part, text: `${kind[0]}${kind[1]}${client}${claim}${n}.${floor}${said}${renewal}` }
  }
  const put = (column: NodeState, ...more: Message[]): NodeState => ({
    ...column,
    messages: [...column.messages, ...more].sort((a, b) => (a.text < b.text ? -1 : 1)),
  })
  const setVote = (column: NodeState, client: number, vote: Vote): NodeState => ({
    ...column,
    votes: column.votes.map((old, c) => (c === client ? vote : old)),
  })
  const setStray = (column: NodeState, client: number, stray: boolean): NodeState => ({
    ...column,
    stray: column.stray.map((old, c) => (c === client ? stray : old)),
  })
  const mapColumns = (state: State, fn: (column: NodeState) => NodeState): State => ({
    ...state,
    columns: state.columns.map(fn),
  })
  const setClient = (state: State, c: number, part: Partial<Client>): State => ({
    ...state,
    clients: state.clients.map((client, i) => (i === c ? { ...client, ...part } : client)),
  })
  const ids = new Map<string, number>()
  const texts = new WeakMap<object, number>()
  /** One number for each different part of a state: parts are shared between states, so most are known already. */
  const idOf = <Part extends object>(part: Part, textOfPart: (part: Part) => string): number => {
    let id = texts.get(part)
    if (id !== undefined) return id
    const text = textOfPart(part)
    id = ids.get(text) ?? ids.size
    ids.set(text, id)
    texts.set(part, id)
    return id
  }
  const columnId = (column: NodeState) =>
    idOf(
      column,
      ({ node, silent, messages, votes, renewals, stray }) =>
        `${serializeKeyState(node)}|${silent}|${stray.map(Number).join('')}|${messages.map(({ text }) => text).join(',')}|${votes.map(voteText).join(',')}|` +
        renewals.map((vote) => (vote === undefined ? '' : vote.is === 'lost' ? vote.reason : vote.is)).join(','),
    )
  const clientId = (client: Client) => idOf(client, (one) => Object.values(one).join(','))
  const isEnding = (column: NodeState, claim: string) =>
    column.messages.some(
      ({ kind, claim: of, n }) => of === claim && (kind === 'withdraw' || (kind === 'release' && n === TAKEN_BACK)),
    )
  const isOpen = (column: NodeState, claim: string) =>
    column.messages.some(
      ({ kind, claim: of }) =>
        of === claim && (kind === 'acquire' || kind === 'answer' || kind === 'heal' || kind === 'healed'),
    )

  /** Drops data without further effect, so that equivalent states become equal. */
  function tidy(state: State): State {
    const clients = state.clients.map((client) =>
      client.is === 'refused' && client.left > 0 ? { ...client, left: 0 } : client,
    )
    const isActive = (claim: string) =>
      clients.some((client) => client.claim === claim && client.is !== 'idle' && client.is !== 'lost')
    const columns = state.columns.map((column) => {
      const votes = column.votes.every((vote, c) => clients[c]?.is === 'asking' || vote === PENDING)
        ? column.votes
        : column.votes.map((vote, c) => (clients[c]?.is === 'asking' ? vote : PENDING))
      const { node } = column
      const ended = (claim: string) => node.lastEnded === claim || node.ended.some((one) => one.claim === claim)
      const comes = (claim: string) =>
        column.messages.some((one) => one.claim === claim && (one.kind === 'acquire' || one.kind === 'heal'))
      const isIdle = ({ kind, claim }: Message) => {
        if (state.losses > 0 || isActive(claim) || kind === 'healed') return false
        const keeps = node.claim === claim && protocol.isHeld(node, NOW)
        if (kind === 'answer' || kind === 'renewed') return !keeps
        if (kind !== 'withdraw' && ended(claim)) return true
        if (kind === 'acquire' || kind === 'heal') return false
        return !keeps && !comes(claim)
      }
      const messages = column.messages.some(isIdle) ? column.messages.filter((one) => !isIdle(one)) : column.messages
      const isForgotten = (claim: string) =>
        state.losses === 0 && !isActive(claim) && !messages.some((one) => one.claim === claim)
      const forgets =
        (node.lastEnded !== '' && isForgotten(node.lastEnded)) || node.ended.some(({ claim }) => isForgotten(claim))
      const strays = column.stray.some((stray, c) => stray && clients[c]?.is !== 'asking')
      if (votes === column.votes && messages === column.messages && !forgets && !strays) return column
      const stray = column.stray.map((one, c) => one && clients[c]?.is === 'asking')
      const rest = forgets
        ? {
            ...node,
            lastEnded: isForgotten(node.lastEnded) ? '' : node.lastEnded,
            ended: node.ended.filter(({ claim }) => !isForgotten(claim)),
          }
        : node
      return { ...column, votes, messages, stray, node: rest }
    })
    return { ...state, clients, columns }
  }

  /** A node applies a message. */
  function arrive(column: NodeState, one: Message): NodeState {
    const rest = { ...column, messages: column.messages.filter((other) => other !== one) }
    const { claim, client, n } = one
    if (one.kind === 'acquire' || one.kind === 'heal') {
      // A claim begins with the name of its client. Naming holders would multiply the states of the other scopes.
      const holder = scope.responsive === true && on('comparesHolders') ? column.node.claim.slice(0, 1) : ''
      const request = { key: 'k', claim, holder: '', ttlMs: ttl, tokenFloor: one.floor }
      const { state, answer } = protocol.acquire(column.node, request, NOW, rules)
      const said: Answer =
        answer.is === 'held'
          ? { is: 'held', because: answer.because, token: answer.token, holder }
          : column.silent > 0 && one.kind === 'acquire'
            ? { is: 'silent' }
            : { is: 'granted', token: answer.token }
      const kind = one.kind === 'heal' ? 'healed' : 'answer'
      return put(
        { ...rest, node: normalizeKeyState(state) },
        message({ kind, client, claim, n, floor: 0, answer: said }),
      )
    }
    if (one.kind === 'renew') {
      const { state, answer: said } = protocol.renew(column.node, { claim, ttlMs: ttl }, NOW)
      const silent = column.silent > 0 && said.is === 'renewed' && on('silentInRenewals')
      const answer: RenewOutcome = silent ? { is: 'unknown', cause: '' } : said
      return put(
        { ...rest, node: normalizeKeyState(state) },
        message({ kind: 'renewed', client, claim, n, floor: 0, outcome: answer }),
      )
    }
    return end(rest, one)
  }

  /** A node applies a release or withdrawal. */
  function end(column: NodeState, { kind, claim }: Pick<Message, 'kind' | 'claim'>): NodeState {
    if (kind === 'release')
      return { ...column, node: normalizeKeyState(protocol.release(column.node, claim, NOW).state) }
    const { state } = protocol.withdraw(column.node, claim, NOW, rules)
    return { ...column, node: normalizeKeyState(on('remembersEnded') ? state : { ...state, ended: [], lastEnded: '' }) }
  }

  const endOn = (column: NodeState, client: number, claim: string, kind: 'release' | 'withdraw'): NodeState =>
    scope.lateEnds === true
      ? put(column, message({ kind, client, claim, n: 0, floor: 0 }))
      : end(column, { kind, claim })
  const withdrawOn = (column: NodeState, c: number, claim: string): NodeState =>
    isEnding(column, claim) || !on('withdraws') ? column : endOn(column, c, claim, 'withdraw')
  /** Ends a claim that was not granted. A received vote is released, unless an acquire of the claim is in flight. */
  const takeBackOn = (column: NodeState, c: number, claim: string, vote = column.votes[c]): NodeState => {
    const isSettled = !isOpen(column, claim) || !on('withdrawsInFlight')
    if (vote?.is === 'held' && isSettled && column.stray[c] !== true) return column
    if (vote?.is !== 'granted' || !isSettled || !on('withdraws')) return withdrawOn(column, c, claim)
    if (isEnding(column, claim)) return column
    if (scope.lateEnds !== true) return end(column, { kind: 'release', claim })
    return put(column, message({ kind: 'release', client: c, claim, n: TAKEN_BACK, floor: 0 }))
  }
  const forget = (column: NodeState, c: number): NodeState => ({
    ...setVote(column, c, PENDING),
    renewals: column.renewals.map((old, i) => (i === c ? NOTHING : old)),
  })
  const rest: Partial<Client> = { left: 0, token: 0, renewing: 0, confirmed: false, overtaken: false, n: 0, ballot: 0 }

  /** Gives the claim up, on every node. */
  const giveUp = (state: State, c: number): State => {
    const claim = state.clients[c]?.claim ?? ''
    return setClient(
      mapColumns(state, (column) => forget(takeBackOn(column, c, claim), c)),
      c,
      { ...rest, is: 'idle', claim: '' },
    )
  }

  function ask(state: State, c: number, client: Partial<Client>, claim: string): State {
    const me = { ...state.clients[c], ...client } as Client
    return setClient(
      mapColumns(state, (column) =>
        on('endingHasNoVote') && isEnding(column, claim)
          ? setVote(column, c, {
              is: 'held',
              held: { is: 'held', because: 'ended', holder: '', token: 0, remainingMs: 0 },
            })
          : put(setVote(column, c, PENDING), message({ kind: 'acquire', client: c, claim, n: me.n, floor: me.ballot })),
      ),
      c,
      { ...client, claim, is: 'asking', left: ttl },
    )
  }

  /** Decides on the votes of a client. */
  function look(state: State, c: number, broken: (rule: Rule, why: string) => void): State {
    const client = state.clients[c] as Client
    const votes = state.columns.map((column) => column.votes[c] as Vote)
    let decision = decideAcquire(votes, majority)
    if (decision.is === 'raise' && !on('writesBack')) decision = { is: 'granted', token: decision.token }
    if (!on('waitsForPendingVotes') && countVotes(votes, 'held') > scope.nodes - majority)
      decision = { is: 'impossible', refused: true }
    if (decision.is === 'open') return state
    if (decision.is === 'raise') {
      const { token } = decision
      return mapColumns(state, (column) => {
        const vote = column.votes[c] as Vote
        if (vote.is !== 'granted' || vote.granted.token >= token) return column
        const again = message({ kind: 'acquire', client: c, claim: client.claim, n: client.n, floor: token })
        return put(setVote(column, c, PENDING), again)
      })
    }
    if (decision.is === 'granted') {
      if (client.left === 0 && on('comparesTheDeadline')) return giveUp(state, c)
      const { token } = decision
      if (token <= state.greatest && state.whose !== client.claim)
        broken('token', `${client.claim} is granted ${token} after ${state.greatest} of ${state.whose}`)
      const counted = { ...state, greatest: Math.max(token, state.greatest), whose: client.claim }
      if (client.left === 0) return giveUp(counted, c)
      return setClient(counted, c, { is: 'held', token })
    }
    if (client.repeats > 0 && winsSplitVote(votes, majority)) {
      const again = message({ kind: 'acquire', client: c, claim: client.claim, n: client.n, floor: client.ballot })
      return setClient(
        mapColumns(state, (column) => {
          const vote = column.votes[c]
          return vote?.is === 'held' && vote.held.because !== 'ended' ? put(setVote(column, c, PENDING), again) : column
        }),
        c,
        { repeats: client.repeats - 1 },
      )
    }
    if (decision.refused && (!votes.some((vote) => vote.is === 'granted') || isHeldByAnother(votes, majority))) {
      const isVote = (is?: Vote['is']) => is === 'failed' || (is === 'granted' && on('undoesVotes'))
      const back = (column: NodeState) =>
        isVote(column.votes[c]?.is) || (column.stray[c] === true && on('undoesStrayVotes'))
      return setClient(
        mapColumns(state, (column) =>
          back(column) ? setStray(takeBackOn(column, c, client.claim), c, false) : column,
        ),
        c,
        { is: 'refused' },
      )
    }
    return giveUp(state, c)
  }

  /** A client gets a reply. */
  function hear(state: State, index: number, one: Message, broken: (rule: Rule, why: string) => void): State {
    const { client: c, claim, n } = one
    const client = state.clients[c] as Client
    const change = (fn: (column: NodeState) => NodeState): State => ({
      ...state,
      columns: state.columns.map((column, i) =>
        i === index ? fn({ ...column, messages: column.messages.filter((other) => other !== one) }) : column,
      ),
    })
    const mine = client.claim === claim
    if (one.kind === 'answer') {
      const { answer } = one
      if (mine && client.is === 'asking' && client.n === n && answer !== undefined)
        return look(
          change((column) => setVote(column, c, voteOf(answer))),
          c,
          broken,
        )
      // A late vote is kept if the lease was granted, and undone if it was refused.
      const isRefused = mine ? client.is === 'refused' : claim === client.refused
      if (isRefused && answer !== undefined && answer.is !== 'held' && on('undoesLateVotes'))
        return change((column) => takeBackOn(column, c, claim, voteOf(answer)))
      const isStray = mine && client.is === 'asking' && answer?.is !== 'held'
      return change((column) => (isStray ? setStray(column, c, true) : column))
    }
    if (one.kind === 'healed') {
      const late = !(mine && client.is === 'held') && one.answer?.is === 'granted'
      return change((column) => (late ? withdrawOn(column, c, claim) : column))
    }
    if (!mine || client.is !== 'held' || client.n !== n || one.outcome === undefined) return change((column) => column)
    const { outcome } = one
    const heal = (column: NodeState): NodeState => {
      const vote = column.renewals[c]
      if (vote?.is !== 'lost' || vote.reason !== 'expired' || isEnding(column, claim)) return column
      const healing = message({ kind: 'heal', client: c, claim, n: 0, floor: client.token })
      return column.messages.some(({ text }) => text === healing.text) ? column : put(column, healing)
    }
    const updated = change((column) => ({
      ...column,
      renewals: column.renewals.map((old, i) => (i === c ? outcome : old)),
    }))
    if (client.confirmed)
      return { ...updated, columns: updated.columns.map((column, i) => (i === index ? heal(column) : column)) }
    if (client.renewing === 0) return updated
    const decision = decideRenewal(
      updated.columns.map((column) => column.renewals[c]),
      majority,
    )
    if (decision === undefined) return updated
    if (decision.is === 'lost' && on('neverRevives')) {
      return setClient(
        mapColumns(updated, (column) =>
          forget(column.renewals[c]?.is === 'lost' ? column : withdrawOn(column, c, claim), c),
        ),
        c,
        { ...rest, is: 'lost', claim },
      )
    }
    if (client.overtaken)
      broken('revived', `${claim} (${client.token}) goes on after ${state.greatest} of ${state.whose} was granted`)
    // Without the guard, a lost lease is healed too.
    const left = decision.is === 'renewed' ? Math.max(client.left, client.renewing) : client.left
    return setClient(mapColumns(updated, heal), c, { left, confirmed: decision.is === 'renewed' })
  }

  return {
    start: {
      columns: Array.from({ length: scope.nodes }, (_, i) => ({
        node: { ...EMPTY_KEY_STATE, token: scope.tokens?.[i] ?? 0 },
        silent: 0,
        messages: [],
        votes: scope.clients.map(() => PENDING),
        renewals: scope.clients.map(() => NOTHING),
        stray: scope.clients.map(() => false),
      })),
      clients: scope.clients.map(({ asks, repeats = 0, renewals = 0 }) => ({
        is: 'idle',
        claim: '',
        lapsed: '',
        refused: '',
        asks,
        repeats,
        renewals,
        n: 0,
        ballot: 0,
        left: 0,
        token: 0,
        renewing: 0,
        confirmed: false,
        overtaken: false,
      })),
      losses: scope.losses ?? 0,
      greatest: 0,
      whose: '',
      asked: 0,
      lostReplies: scope.lostReplies ?? 0,
    },

    key(state) {
      const columns = state.columns.map(columnId).sort((a, b) => a - b)
      const { losses, lostReplies, greatest, whose, asked } = state
      const counts = `${losses}.${lostReplies}.${greatest}.${whose}.${scope.clocks === true ? asked : ''}`
      return `${columns.join('.')};${state.clients.map(clientId).join('.')};${counts}`
    },

    check(state, broken) {
      const holders = state.clients.filter((client) => client.is === 'held' && client.left > 0)
      if (holders.length > 1) broken('two holders', holders.map(({ claim }) => claim).join(' and '))
      if (scope.responsive === true && state.clients.every(({ is }) => is === 'refused'))
        broken('all refused', 'the key is free, and every client was refused')
      // A node that lost its data may grant a withdrawn claim, which leaves an orphaned lease for one ttl.
      for (const { node, messages } of (scope.losses ?? 0) > 0 ? [] : state.columns) {
        if (!protocol.isHeld(node, NOW)) continue
        const wanted = state.clients.some(
          ({ claim, lapsed, is }) => lapsed === node.claim || (claim === node.claim && is !== 'refused'),
        )
        if (!wanted && !messages.some(({ claim }) => claim === node.claim))
          broken(
            'orphaned lease',
            `${node.claim} is kept by a node, its client has given up, and nothing of it is on its way`,
          )
      }
    },

    next(state, come, broken) {
      if (scope.responsive === true && state.greatest > 0) return // a client was granted the key
      const to = (what: string, next: State) => come(what, tidy(next))
      const seen = new Set<number>()
      for (const [index, column] of state.columns.entries()) {
        const id = columnId(column)
        if (seen.has(id)) continue // the same node once more
        seen.add(id)
        const handled = new Set<string>()
        for (const one of column.messages) {
          if (handled.has(one.text)) continue
          handled.add(one.text)
          if (one.n === HELD_BACK && isOpen(column, one.claim)) continue
          if (isRequest(one)) {
            const taken = arrive(column, one)
            const columns = state.columns.map((other, i) => (i === index ? taken : other))
            const after = { ...state, columns }
            const reply = taken.messages.find((other) => !column.messages.includes(other))
            if (reply === undefined || scope.lateReplies === true) to(`node ${index} takes ${one.text}`, after)
            else {
              if (state.lostReplies > 0)
                to(`node ${index} takes ${one.text}, reply lost`, { ...after, lostReplies: state.lostReplies - 1 })
              to(`node ${index} answers ${one.text} by ${reply.text}`, hear(after, index, reply, broken))
            }
          } else if (scope.lateReplies === true)
            to(`client hears ${one.text} of node ${index}`, hear(state, index, one, broken))
        }
        if (state.losses > 0 && column.node !== EMPTY_KEY_STATE) {
          const empty = { ...column, node: EMPTY_KEY_STATE, silent: on('waitsAfterLoss') ? ttl : 0 }
          const columns = state.columns.map((other, i) => (i === index ? empty : other))
          to(`node ${index} loses its data`, { ...state, columns, losses: state.losses - 1 })
        }
      }
      for (const [c, client] of state.clients.entries()) {
        const name = `client ${c}`
        const waits = scope.settled === true && state.columns.some((column) => isOpen(column, client.claim))
        const others = state.clients.filter((other) => other !== client)
        const busy =
          scope.settled === true && others.some(({ claim }) => state.columns.some((column) => isOpen(column, claim)))
        const isUndoing = state.columns.some(({ messages }) => messages.some((one) => one.client === c))
        const mayAsk = scope.responsive !== true || (client.is === 'idle' && !(isUndoing && on('waitsForUndoing')))
        if (client.is !== 'asking' && client.is !== 'held' && client.asks > 0 && !busy && mayAsk) {
          const claim = `${'abc'[c]}${client.asks}`
          const asked = state.asked + 1
          const lapsed =
            client.is === 'lost' ? { lapsed: client.claim } : client.is === 'refused' ? { refused: client.claim } : {}
          const ballot = scope.clocks === true ? asked * 10 : 0
          to(
            `${name} asks as ${claim}`,
            ask({ ...state, asked }, c, { ...rest, ...lapsed, asks: client.asks - 1, n: 1, ballot }, claim),
          )
        }
        if ((client.is === 'asking' || client.is === 'refused') && client.repeats > 0 && scope.responsive !== true) {
          const next = { repeats: client.repeats - 1, n: client.n + 1 }
          to(`${name} asks again`, ask(state, c, next, client.claim))
        }
        if (client.is === 'asking' && scope.patient !== true) to(`${name} gives up`, giveUp(state, c))
        if (client.is === 'held' && !waits) {
          const { claim } = client
          const free = (column: NodeState, waits: boolean): NodeState => {
            if (!isOpen(column, claim) || !on('releaseWaitsForAcquire')) return endOn(column, c, claim, 'release')
            if (!waits) return withdrawOn(column, c, claim)
            return put(column, message({ kind: 'release', client: c, claim, n: HELD_BACK, floor: 0 }))
          }
          const released = (waits: boolean) =>
            setClient(
              mapColumns(state, (column) => forget(free(column, waits), c)),
              c,
              { ...rest, is: 'idle', claim: '' },
            )
          to(`${name} releases`, released(false))
          if (on('releaseWaitsForAcquire') && state.columns.some((column) => isOpen(column, claim)))
            to(`${name} releases, and waits for what is on its way`, released(true))
          if (client.renewals > 0) {
            const n = client.n + 1
            const sent = mapColumns(state, (column) =>
              put(
                { ...column, renewals: column.renewals.map((old, i) => (i === c ? NOTHING : old)) },
                message({ kind: 'renew', client: c, claim, n, floor: 0 }),
              ),
            )
            const part = {
              renewals: client.renewals - 1,
              renewing: ttl,
              confirmed: false,
              n,
              overtaken: state.greatest > client.token,
            }
            to(`${name} renews`, setClient(sent, c, part))
          }
        }
      }
      if (scope.responsive === true) return
      let later: State = {
        ...state,
        columns: state.columns.map((column) => ({
          ...column,
          node: column.node === EMPTY_KEY_STATE ? EMPTY_KEY_STATE : tick(column.node),
          silent: Math.max(0, column.silent - 1),
        })),
        clients: state.clients.map((client) => {
          const left = Math.max(0, client.left - 1)
          const renewing = Math.max(0, client.renewing - 1)
          if (client.is === 'held' && left === 0) return { ...client, ...rest, is: 'lost' }
          return { ...client, left, renewing }
        }),
      }
      // A client that cannot be granted any more gives up.
      if (on('comparesTheDeadline'))
        for (const [c, client] of later.clients.entries())
          if (client.is === 'asking' && client.left === 0) later = giveUp(later, c)
      to('time passes', later)
    },
  }
}

function voteOf(answer: Answer): Vote {
  if (answer.is === 'silent') return { is: 'failed', error: undefined as never, applied: 'yes' }
  if (answer.is === 'granted')
    return { is: 'granted', granted: { is: 'granted', token: answer.token, ttlMs: 0 } satisfies Granted }
  return { is: 'held', held: { ...answer, remainingMs: 0 } }
}
