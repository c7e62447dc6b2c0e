// A model of `limit`: a few clients, each with its own limit, compete for one key. The real protocol decides their
// requests. Responses get lost, requests arrive late, and clients give up, release or crash. Time is not counted: the
// lease or queue entry of a crashed client may expire at any moment.
import { waitersWithRoom } from '../../../src/protocol/limit.js'
import * as protocol from '../../../src/protocol/protocol.js'
import { explore, type Model } from './explorer.js'
import { EMPTY_KEY_STATE, NOW, rules } from './key-store.js'

/** Deliberate departures from the rule of `limit`, to show that the model finds their consequences. */
export type Fault =
  | 'ignores the queue'
  | 'admits only the first waiter'
  | 'checks only the limit of the request'
  | 'hands over without asking the store'
  | 'forgets ended claims'

export type Violation =
  | 'too many holders' // there are more holders than one of their limits allows
  | 'ended claim holds' // a client holds the key after it has released it or given up
  | 'overtaken' // a request takes room that an earlier waiter had
  | 'kept out' // a waiter is refused although there is room for it
  | 'wrong wake-ups' // the waiters that are woken differ from those that may enter

type Phase = 'new' | 'waiting' | 'holding' | 'ended' | 'crashed'

/** Clients are numbered from 0. */
interface State {
  readonly phases: readonly Phase[]
  readonly holders: readonly number[]
  readonly queue: readonly number[]
  /** The client whose request is still in flight, or -1. */
  readonly slowClient: number
}

/** The expiry of every lease and queue entry. It is never reached, because the clock stands still. */
const LATER = NOW + 10

const withPhase = (state: State, client: number, phase: Phase): State => ({
  ...state,
  phases: state.phases.map((oldPhase, other) => (other === client ? phase : oldPhase)),
})

const withoutClient = (state: State, client: number): State => ({
  ...state,
  holders: state.holders.filter((other) => other !== client),
  queue: state.queue.filter((other) => other !== client),
})

const withHolder = (state: State, client: number): State => ({
  ...withoutClient(state, client),
  holders: [...new Set([...state.holders, client])].sort(),
})

export class LimitModel implements Model<State> {
  readonly start: State
  readonly #limits: readonly number[]
  readonly #fault: Fault | undefined

  constructor(limits: readonly number[], fault?: Fault) {
    this.start = { phases: limits.map(() => 'new'), holders: [], queue: [], slowClient: -1 }
    this.#limits = limits
    this.#fault = fault
  }

  key({ phases, holders, queue, slowClient }: State): string {
    return `${phases.map((phase) => phase[0]).join('')} ${holders} ${queue} ${slowClient}`
  }

  next(
    state: State,
    addStep: (action: string, next: State) => void,
    broken: (rule: Violation, why: string) => void,
  ): void {
    for (const [client, phase] of state.phases.entries()) {
      const step = (action: string, next: State, nextPhase: Phase) =>
        addStep(`${client} ${action}`, withPhase(next, client, nextPhase))
      const afterLeaving = withoutClient(state, client)

      if (phase === 'new' || phase === 'waiting') {
        const afterAcquire = this.#acquire(state, client)
        if (this.#overtakes(state, afterAcquire, client)) broken('overtaken', `by ${client}`)
        if (afterAcquire.holders.includes(client)) step('is granted', afterAcquire, 'holding')
        step('is refused, or loses the response', afterAcquire, 'waiting')
        if (state.slowClient < 0) step('sends a slow request', { ...state, slowClient: client }, 'waiting')
      }
      if (phase === 'waiting' || phase === 'holding') {
        step('releases or gives up', afterLeaving, 'ended')
        step('crashes', state, 'crashed')
      }
      if (phase === 'holding' && this.#fault === 'hands over without asking the store')
        for (const other of state.queue) step(`hands over to ${other}`, withHolder(afterLeaving, other), 'ended')
      if (phase === 'crashed') step('expires', afterLeaving, phase)
      if (state.slowClient === client)
        step('has its request arrive', { ...this.#acquire(state, client), slowClient: -1 }, phase)
    }
  }

  check(state: State, broken: (rule: Violation, why: string) => void): void {
    const { holders, queue, phases } = state
    if (!this.#canHoldTogether(holders)) broken('too many holders', `${holders}`)
    if (holders.some((client) => phases[client] === 'ended')) broken('ended claim holds', `${holders}`)

    const mayEnter = queue.filter((client) => this.#acquire(state, client).holders.includes(client))
    // A slow or crashed waiter must keep only its own place free, so that waiting readers can enter together.
    const withRoom = queue.filter((_, position) => this.#canHoldTogether([...holders, ...queue.slice(0, position + 1)]))
    if (withRoom.some((client) => !mayEnter.includes(client))) broken('kept out', `${withRoom} have room`)

    const woken = waitersWithRoom(this.#keyState(holders, queue), NOW)
    if (`${woken}` !== `${mayEnter}`) broken('wrong wake-ups', `${woken} are woken, ${mayEnter} may enter`)
  }

  /** Whether there is a cycle of states in which the victim is refused, while other clients release and come back. */
  starves(victim: number): boolean {
    // Collects the states in which the victim is refused.
    const refusalStates: State[] = []
    explore<State>({
      start: this.start,
      key: this.key,
      next: (state, addStep) => {
        for (const client of state.phases.keys()) addStep('', this.#acquireOrRelease(state, client))
      },
      check: (state) => {
        if (state.queue.includes(victim) && this.#acquire(state, victim) === state) refusalStates.push(state)
      },
    })

    // Checks whether the other clients alone can lead from one of those states back to it.
    return refusalStates.some((start) => {
      let hasCycle = false
      explore<State>({
        start,
        key: this.key,
        next: (state, addStep) => {
          for (const client of state.phases.keys()) {
            const next = client === victim ? state : this.#acquireOrRelease(state, client)
            hasCycle ||= next !== state && this.key(next) === this.key(start)
            addStep('', next)
          }
        },
        check() {},
      })
      return hasCycle
    })
  }

  #acquireOrRelease(state: State, client: number): State {
    return state.holders.includes(client) ? withoutClient(state, client) : this.#acquire(state, client)
  }

  /** The store's step for a request. The client has not received the response yet. */
  #acquire(state: State, client: number): State {
    const claim = `${client}`
    // A client withdraws an ended claim whose request may still arrive, and the store remembers withdrawn claims.
    const hasEnded = state.phases[client] === 'ended' && this.#fault !== 'forgets ended claims'
    const ended = hasEnded ? [{ claim, untilMs: LATER, revoked: false }] : []
    const stored = this.#keyState(state.holders, this.#fault === 'ignores the queue' ? [] : state.queue)

    const request = { key: 'k', claim, holder: '', ttlMs: 10, limit: this.#limitOf(client) }
    const { answer } = protocol.acquire({ ...stored, ended }, request, NOW, rules)
    if (answer.is === 'granted') return withHolder(state, client)
    return hasEnded || state.queue.includes(client) ? state : { ...state, queue: [...state.queue, client] }
  }

  /** Builds the store's state. Two faults are injected here, by raising the stored limits or lowering them to 1. */
  #keyState(holders: readonly number[], queue: readonly number[]): protocol.KeyState {
    const entry = (client: number) => ({
      claim: `${client}`,
      holder: '',
      limit: this.#fault === 'checks only the limit of the request' ? 1_000 : this.#limitOf(client),
    })
    const waiter = { sinceMs: 0, pollMs: 5, freshUntilMs: LATER }
    const lease = { token: 1, grantedMs: 0, expiresMs: LATER, revoked: false, meta: null }
    const leases = holders.map((client) => Object.assign(entry(client), lease))
    const waiterOverrides = this.#fault === 'admits only the first waiter' ? { limit: 1 } : {}
    const exclusive = leases.find(({ limit }) => limit === 1)

    return {
      ...EMPTY_KEY_STATE,
      claim: exclusive?.claim ?? '',
      expiresMs: exclusive?.expiresMs ?? 0,
      shared: exclusive === undefined ? leases : [],
      queue: queue.map((client) => Object.assign(entry(client), waiter, waiterOverrides)),
    }
  }

  /** Whether the request of a client has taken room that the waiters ahead of it had. */
  #overtakes(before: State, after: State, client: number): boolean {
    const position = before.queue.indexOf(client)
    const ahead = position < 0 ? before.queue : before.queue.slice(0, position)
    return ahead.some((_, lastPosition) => {
      const waiters = ahead.slice(0, lastPosition + 1)
      return (
        this.#canHoldTogether([...before.holders, ...waiters]) && !this.#canHoldTogether([...after.holders, ...waiters])
      )
    })
  }

  #canHoldTogether(clients: readonly number[]): boolean {
    return clients.every((client) => clients.length <= this.#limitOf(client))
  }

  #limitOf(client: number): number {
    return this.#limits[client] ?? 1
  }
}
