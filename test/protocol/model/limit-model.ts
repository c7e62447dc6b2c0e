// A model of `limit`: a few clients, each with its own limit, compete for one key. The real protocol decides their
// requests. Answers get lost, requests arrive late, and clients give up, release or crash. Time is not counted: the
// lease or queue entry of a crashed client may expire at any moment.
import { waitersWithRoom } from '../../../src/protocol/limit.js'
import * as protocol from '../../../src/protocol/protocol.js'
import { explore, type Model } from './explorer.js'
import { EMPTY_KEY_STATE, NOW, rules } from './key-store.js'

/** Deliberate departures from the rule, to show that the model finds their consequences. */
export type Fault =
  | 'ignores the queue'
  | 'admits only the first waiter'
  | 'checks only the limit of the request'
  | 'hands over without asking the store'
  | 'forgets ended claims'

export type Violation = 'too many holders' | 'ended claim holds' | 'overtaken' | 'kept out' | 'wrong wake-ups'

type Phase = 'new' | 'waiting' | 'holding' | 'ended' | 'crashed'

/** Clients are numbered from 0. */
interface State {
  readonly phases: readonly Phase[]
  readonly holders: readonly number[]
  readonly queue: readonly number[]
  /** The client whose request is still on its way, or -1. */
  readonly late: number
}

const LATER = NOW + 10

const inPhase = (state: State, client: number, phase: Phase): State => ({
  ...state,
  phases: state.phases.map((old, other) => (other === client ? phase : old)),
})

const without = (state: State, client: number): State => ({
  ...state,
  holders: state.holders.filter((other) => other !== client),
  queue: state.queue.filter((other) => other !== client),
})

const admitted = (state: State, client: number): State => ({
  ...without(state, client),
  holders: [...new Set([...state.holders, client])].sort(),
})

export class LimitModel implements Model<State> {
  readonly start: State
  readonly #limits: readonly number[]
  readonly #fault: Fault | undefined

  constructor(limits: readonly number[], fault?: Fault) {
    this.start = { phases: limits.map(() => 'new'), holders: [], queue: [], late: -1 }
    this.#limits = limits
    this.#fault = fault
  }

  key({ phases, holders, queue, late }: State): string {
    return `${phases.map((phase) => phase[0]).join('')} ${holders} ${queue} ${late}`
  }

  next(state: State, to: (what: string, next: State) => void, broken: (rule: Violation, why: string) => void): void {
    for (const [client, phase] of state.phases.entries()) {
      const step = (what: string, next: State, nextPhase: Phase) =>
        to(`${client} ${what}`, inPhase(next, client, nextPhase))
      const gone = without(state, client)
      if (phase === 'new' || phase === 'waiting') {
        const asked = this.#acquire(state, client)
        if (this.#overtakes(state, asked, client)) broken('overtaken', `by ${client}`)
        if (asked.holders.includes(client)) step('is granted', asked, 'holding')
        step('is refused, or loses the answer', asked, 'waiting')
        if (state.late < 0) step('sends a slow request', { ...state, late: client }, 'waiting')
      }
      if (phase === 'waiting' || phase === 'holding') {
        step('releases or gives up', gone, 'ended')
        step('crashes', state, 'crashed')
      }
      if (phase === 'holding' && this.#fault === 'hands over without asking the store')
        for (const other of state.queue) step(`hands over to ${other}`, admitted(gone, other), 'ended')
      if (phase === 'crashed') step('expires', gone, phase)
      if (state.late === client) step('has its request arrive', { ...this.#acquire(state, client), late: -1 }, phase)
    }
  }

  check(state: State, broken: (rule: Violation, why: string) => void): void {
    const { holders, queue, phases } = state
    if (!this.#fit(holders)) broken('too many holders', `${holders}`)
    if (holders.some((client) => phases[client] === 'ended')) broken('ended claim holds', `${holders}`)
    const mayEnter = queue.filter((client) => this.#acquire(state, client).holders.includes(client))
    // A slow or crashed waiter must keep only its own place free, so that waiting readers can enter together.
    const withRoom = queue.filter((_, place) => this.#fit([...holders, ...queue.slice(0, place + 1)]))
    if (withRoom.some((client) => !mayEnter.includes(client))) broken('kept out', `${withRoom} have room`)
    const woken = waitersWithRoom(this.#keyState(holders, queue), NOW)
    if (`${woken}` !== `${mayEnter}`) broken('wrong wake-ups', `${woken} are woken, ${mayEnter} may enter`)
  }

  /** Whether there is a cycle of states in which the victim is refused, while other clients release and come back. */
  starves(victim: number): boolean {
    const refusals: State[] = []
    explore<State>({
      start: this.start,
      key: this.key,
      next: (state, to) => {
        for (const client of state.phases.keys()) to('', this.#acquireOrRelease(state, client))
      },
      check: (state) => {
        if (state.queue.includes(victim) && this.#acquire(state, victim) === state) refusals.push(state)
      },
    })
    return refusals.some((start) => {
      let returns = false
      explore<State>({
        start,
        key: this.key,
        next: (state, to) => {
          for (const client of state.phases.keys()) {
            const next = client === victim ? state : this.#acquireOrRelease(state, client)
            returns ||= next !== state && this.key(next) === this.key(start)
            to('', next)
          }
        },
        check() {},
      })
      return returns
    })
  }

  #acquireOrRelease(state: State, client: number): State {
    return state.holders.includes(client) ? without(state, client) : this.#acquire(state, client)
  }

  /** The store's step for a request. The client has not received the answer yet. */
  #acquire(state: State, client: number): State {
    const claim = `${client}`
    // A client withdraws an ended claim whose request may still arrive, and the store remembers withdrawn claims.
    const hasEnded = state.phases[client] === 'ended' && this.#fault !== 'forgets ended claims'
    const ended = hasEnded ? [{ claim, untilMs: LATER, revoked: false }] : []
    const stored = this.#keyState(state.holders, this.#fault === 'ignores the queue' ? [] : state.queue)
    const request = { key: 'k', claim, holder: '', ttlMs: 10, limit: this.#limitOf(client) }
    const { answer } = protocol.acquire({ ...stored, ended }, request, NOW, rules)
    if (answer.is === 'granted') return admitted(state, client)
    return hasEnded || state.queue.includes(client) ? state : { ...state, queue: [...state.queue, client] }
  }

  #keyState(holders: readonly number[], queue: readonly number[]): protocol.KeyState {
    const entry = (client: number) => ({
      claim: `${client}`,
      holder: '',
      limit: this.#fault === 'checks only the limit of the request' ? 1_000 : this.#limitOf(client),
    })
    const waiter = { sinceMs: 0, pollMs: 5, freshUntilMs: LATER }
    const lease = { token: 1, grantedMs: 0, expiresMs: LATER, revoked: false, meta: null }
    const leases = holders.map((client) => Object.assign(entry(client), lease))
    const blocking = this.#fault === 'admits only the first waiter' ? { limit: 1 } : {}
    const exclusive = leases.find(({ limit }) => limit === 1)
    return {
      ...EMPTY_KEY_STATE,
      claim: exclusive?.claim ?? '',
      expiresMs: exclusive?.expiresMs ?? 0,
      shared: exclusive === undefined ? leases : [],
      queue: queue.map((client) => Object.assign(entry(client), waiter, blocking)),
    }
  }

  /** Whether the request of a client has taken room that the waiters ahead of it had. */
  #overtakes(before: State, after: State, client: number): boolean {
    const place = before.queue.indexOf(client)
    const ahead = place < 0 ? before.queue : before.queue.slice(0, place)
    return ahead.some((_, last) => {
      const waiters = ahead.slice(0, last + 1)
      return this.#fit([...before.holders, ...waiters]) && !this.#fit([...after.holders, ...waiters])
    })
  }

  /** Whether these clients may hold the key together. */
  #fit(clients: readonly number[]): boolean {
    return clients.every((client) => clients.length <= this.#limitOf(client))
  }

  #limitOf(client: number): number {
    return this.#limits[client] ?? 1
  }
}
