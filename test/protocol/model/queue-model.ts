// A model of one key's queue, over the real protocol. Waiters poll at their own pace and get no wake-ups; some crash or
// give up. The model checks that no waiter loses its place, is overtaken or is queued twice, and that a crashed waiter
// delays the others for a bounded time.
import * as protocol from '../../../src/protocol/protocol.js'
import type { Model } from './explorer.js'
import {
  EMPTY_KEY_STATE,
  type KeyState,
  NOW,
  normalizeKeyState,
  remainingTicks,
  rules,
  serializeKeyState,
  tick,
} from './key-store.js'

export interface QueueScope {
  readonly waiters: number
  readonly ttl: number
  /** The poll interval that waiters announce to the store, in ticks. */
  readonly poll: number
  /** The longest time between two polls of a waiter, in ticks. */
  readonly asksAfter: number
  readonly deaths: number
  readonly giveUps: number
}

export type QueueRule = 'overtaken' | 'twice' | 'idle' | 'turn lost'

interface Waiter {
  is: 'away' | 'waiting' | 'holding' | 'dead' | 'gone'
  /** Ticks since it asked. */
  silent: number
}

interface State {
  store: KeyState
  waiters: Waiter[]
  /** The live waiters, in the order of their arrival. */
  line: number[]
  deaths: number
  giveUps: number
  /** How long the key has been free although a live client was waiting. */
  idle: number
}

/** The guards of the queue. Each can be switched off. */
export interface QueueGuards {
  /** A reservation ends; else a dead head keeps its turn until its place is dropped. */
  readonly reservationEnds?: boolean
  /** A claim that is in the queue does not join again. */
  readonly joinsOnce?: boolean
  /** A new waiter joins the end of the queue. */
  readonly inOrder?: boolean
  /** A free key is kept for the head of its queue. */
  readonly turnIsKept?: boolean
}

export function createQueueModel(
  scope: QueueScope,
  { reservationEnds = true, joinsOnce = true, inOrder = true, turnIsKept = true }: QueueGuards = {},
): Model<State> {
  const claims = Array.from({ length: scope.waiters }, (_, i) => 'abcd'[i] ?? 'x')
  /** One reservation plus two polls: one notices the expiry, the other that the first waiter has crashed. */
  const idleMax = scope.poll + 2 * scope.asksAfter

  const start: State = {
    store: EMPTY_KEY_STATE,
    waiters: claims.map(() => ({ is: 'away', silent: 0 })),
    line: [],
    deaths: scope.deaths,
    giveUps: scope.giveUps,
    idle: 0,
  }

  return {
    start,
    key: ({ store, waiters, line, deaths, giveUps, idle }) =>
      `${serializeKeyState(store)}|${waiters.map(({ is, silent }) => `${is}${silent}`)}|${line}|${deaths},${giveUps},${idle}`,

    next(state, to, broken) {
      const step = (what: string, change: (next: State) => void) => {
        const next: State = { ...state, waiters: state.waiters.map((waiter) => ({ ...waiter })), line: [...state.line] }
        change(next)
        next.store = normalizeKeyState({ ...next.store, token: 0, lastEnded: '' })
        to(what, next)
      }
      state.waiters.forEach((waiter, i) => {
        const claim = claims[i] ?? ''
        const me = (next: State) => next.waiters[i] as Waiter
        if (waiter.is === 'away' || waiter.is === 'waiting')
          step(`${claim} asks`, (next) => ask(next, i, me(next), broken))
        if (waiter.is === 'waiting' && state.giveUps > 0)
          step(`${claim} gives up`, (next) => {
            next.giveUps--
            leave(next, i, 'gone')
            next.store = protocol.withdraw(next.store, claim, NOW, rules).state
          })
        if (waiter.is === 'holding')
          step(`${claim} releases`, (next) => {
            me(next).is = 'gone'
            next.store = protocol.release(next.store, claim, NOW).state
          })
        if ((waiter.is === 'waiting' || waiter.is === 'holding') && state.deaths > 0)
          step(`${claim} dies`, (next) => {
            next.deaths--
            leave(next, i, 'dead')
          })
      })
      // No tick passes while a poll is due.
      if (state.waiters.some(({ is, silent }) => is === 'waiting' && silent >= scope.asksAfter)) return
      step('a tick', (next) => {
        next.store = tick(next.store)
        if (!reservationEnds && next.store.reservedUntilMs === NOW)
          next.store = { ...next.store, reservedUntilMs: NOW + 1 }
        for (const waiter of next.waiters) if (waiter.is === 'waiting') waiter.silent++
        next.idle = remainingTicks(next.store) === 0 && next.line.length > 0 ? next.idle + 1 : 0
      })
    },

    check({ store, idle }, broken) {
      const queued = store.queue.map(({ claim }) => claim)
      if (new Set(queued).size < queued.length) broken('twice', `the queue is ${queued}`)
      if (idle > idleMax) broken('idle', `the key has been free for ${idle} ticks`)
    },
  }

  function ask(next: State, i: number, me: Waiter, broken: (rule: QueueRule, why: string) => void): void {
    const claim = claims[i] ?? ''
    const before = next.store
    const request = { key: 'k', claim, holder: '', ttlMs: scope.ttl, queue: { pollMs: scope.poll } }
    const asked = turnIsKept || remainingTicks(before) > 0 ? before : { ...before, queue: [] }
    const { state, answer } = protocol.acquire(asked, request, NOW, rules)
    next.store = state
    me.silent = 0
    if (answer.is === 'granted') {
      const first = next.line[0]
      if (first !== undefined && first !== i) broken('overtaken', `${claim} was granted before ${claims[first]}`)
      leave(next, i, 'holding')
      next.idle = 0
      return
    }
    me.is = 'waiting'
    if (!next.line.includes(i)) next.line.push(i)
    const { queue } = state
    if (!joinsOnce && queue.length <= scope.waiters) next.store = { ...state, queue: [...queue, ...queue.slice(-1)] }
    if (!inOrder) next.store = { ...state, queue: [...queue.slice(-1), ...queue.slice(0, -1)] }
    // Every live waiter must be queued, in the order of arrival.
    const places = next.store.queue
      .map((waiter) => claims.indexOf(waiter.claim))
      .filter((one) => next.line.includes(one))
    const lost = next.line.find((one, place) => places[place] !== one)
    if (lost !== undefined)
      broken('turn lost', `${claims[lost]} has lost its place: ${places.map((one) => claims[one])}`)
  }

  function leave(next: State, i: number, is: Waiter['is']): void {
    const waiter = next.waiters[i]
    if (waiter !== undefined) Object.assign(waiter, { is, silent: 0 })
    next.line = next.line.filter((one) => one !== i)
  }
}
