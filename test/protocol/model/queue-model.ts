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

/** The bounds of one exploration. */
export interface QueueScope {
  readonly waiters: number
  readonly ttl: number
  /** The poll interval that waiters announce to the store, in ticks. */
  readonly announcedPoll: number
  /** The longest time between two polls of a waiter, in ticks. */
  readonly pollsAfter: number
  /** How many waiters may crash, and how many may give up. */
  readonly crashes: number
  readonly giveUps: number
}

export type QueueRule =
  | 'overtaken' // the key is granted to a waiter that is not the first
  | 'twice' // a claim is queued twice
  | 'idle' // the key stays free for too long while a live client waits
  | 'turn lost' // a live waiter is missing from the queue, or out of order

interface Waiter {
  phase: 'away' | 'waiting' | 'holding' | 'crashed' | 'gone'
  ticksSincePoll: number
}

interface State {
  store: KeyState
  waiters: Waiter[]
  /** The live waiters, in the order of their arrival. */
  arrivalOrder: number[]
  crashes: number
  giveUps: number
  /** How long the key has been free although a live client was waiting. */
  idleTicks: number
}

/** The guards of the queue. Each can be switched off. */
export interface QueueGuards {
  /** A reservation ends; otherwise a crashed first waiter keeps it until its entry goes stale. */
  readonly reservationEnds?: boolean
  /** A claim that is in the queue does not join again. */
  readonly joinsOnce?: boolean
  /** A new waiter joins the end of the queue. */
  readonly inOrder?: boolean
  /** A free key is reserved for the first waiter. */
  readonly reservesForHead?: boolean
}

export function createQueueModel(
  scope: QueueScope,
  { reservationEnds = true, joinsOnce = true, inOrder = true, reservesForHead = true }: QueueGuards = {},
): Model<State> {
  const claims = Array.from({ length: scope.waiters }, (_, waiterIndex) => 'abcd'[waiterIndex] ?? 'x')
  /** One reservation plus two polls: one notices the expiry, the other that the first waiter has crashed. */
  const idleTicksMax = scope.announcedPoll + 2 * scope.pollsAfter

  const start: State = {
    store: EMPTY_KEY_STATE,
    waiters: claims.map(() => ({ phase: 'away', ticksSincePoll: 0 })),
    arrivalOrder: [],
    crashes: scope.crashes,
    giveUps: scope.giveUps,
    idleTicks: 0,
  }

  return {
    start,
    key: ({ store, waiters, arrivalOrder, crashes, giveUps, idleTicks }) =>
      `${serializeKeyState(store)}|${waiters.map(({ phase, ticksSincePoll }) => `${phase}${ticksSincePoll}`)}|` +
      `${arrivalOrder}|${crashes},${giveUps},${idleTicks}`,

    next(state, addStep, broken) {
      const step = (action: string, change: (next: State) => void) => {
        const next: State = {
          ...state,
          waiters: state.waiters.map((waiter) => ({ ...waiter })),
          arrivalOrder: [...state.arrivalOrder],
        }
        change(next)
        next.store = normalizeKeyState({ ...next.store, token: 0, lastEnded: '' })
        addStep(action, next)
      }

      state.waiters.forEach((waiter, waiterIndex) => {
        const claim = claims[waiterIndex] ?? ''
        const waiterIn = (next: State) => next.waiters[waiterIndex] as Waiter
        if (waiter.phase === 'away' || waiter.phase === 'waiting')
          step(`${claim} polls`, (next) => poll(next, waiterIndex, waiterIn(next), broken))
        if (waiter.phase === 'waiting' && state.giveUps > 0)
          step(`${claim} gives up`, (next) => {
            next.giveUps--
            stopWaiting(next, waiterIndex, 'gone')
            next.store = protocol.withdraw(next.store, claim, NOW, rules).state
          })
        if (waiter.phase === 'holding')
          step(`${claim} releases`, (next) => {
            waiterIn(next).phase = 'gone'
            next.store = protocol.release(next.store, claim, NOW).state
          })
        if ((waiter.phase === 'waiting' || waiter.phase === 'holding') && state.crashes > 0)
          step(`${claim} crashes`, (next) => {
            next.crashes--
            stopWaiting(next, waiterIndex, 'crashed')
          })
      })

      // No tick passes while a poll is due.
      if (state.waiters.some(({ phase, ticksSincePoll }) => phase === 'waiting' && ticksSincePoll >= scope.pollsAfter))
        return
      step('a tick', (next) => {
        next.store = tick(next.store)
        if (!reservationEnds && next.store.reservedUntilMs === NOW)
          next.store = { ...next.store, reservedUntilMs: NOW + 1 }
        for (const waiter of next.waiters) if (waiter.phase === 'waiting') waiter.ticksSincePoll++
        next.idleTicks = remainingTicks(next.store) === 0 && next.arrivalOrder.length > 0 ? next.idleTicks + 1 : 0
      })
    },

    check({ store, idleTicks }, broken) {
      const queued = store.queue.map(({ claim }) => claim)
      if (new Set(queued).size < queued.length) broken('twice', `the queue is ${queued}`)
      if (idleTicks > idleTicksMax) broken('idle', `the key has been free for ${idleTicks} ticks`)
    },
  }

  function poll(next: State, waiterIndex: number, self: Waiter, broken: (rule: QueueRule, why: string) => void): void {
    const claim = claims[waiterIndex] ?? ''
    const before = next.store
    const request = { key: 'k', claim, holder: '', ttlMs: scope.ttl, queue: { pollMs: scope.announcedPoll } }
    // Without its guard, a free key is granted as if no client were waiting.
    const storeSeenByRequest = reservesForHead || remainingTicks(before) > 0 ? before : { ...before, queue: [] }
    const { state, answer } = protocol.acquire(storeSeenByRequest, request, NOW, rules)
    next.store = state
    self.ticksSincePoll = 0

    if (answer.is === 'granted') {
      const firstInLine = next.arrivalOrder[0]
      if (firstInLine !== undefined && firstInLine !== waiterIndex)
        broken('overtaken', `${claim} was granted before ${claims[firstInLine]}`)
      stopWaiting(next, waiterIndex, 'holding')
      next.idleTicks = 0
      return
    }

    self.phase = 'waiting'
    if (!next.arrivalOrder.includes(waiterIndex)) next.arrivalOrder.push(waiterIndex)

    // Without their guards, the last entry is duplicated, or moved to the front.
    const { queue } = state
    if (!joinsOnce && queue.length <= scope.waiters) next.store = { ...state, queue: [...queue, ...queue.slice(-1)] }
    if (!inOrder) next.store = { ...state, queue: [...queue.slice(-1), ...queue.slice(0, -1)] }

    // Every live waiter must be queued, in the order of arrival.
    const queuedOrder = next.store.queue
      .map((waiter) => claims.indexOf(waiter.claim))
      .filter((index) => next.arrivalOrder.includes(index))
    const displaced = next.arrivalOrder.find((index, position) => queuedOrder[position] !== index)
    if (displaced !== undefined)
      broken('turn lost', `${claims[displaced]} has lost its place: ${queuedOrder.map((index) => claims[index])}`)
  }

  function stopWaiting(next: State, waiterIndex: number, phase: Waiter['phase']): void {
    const waiter = next.waiters[waiterIndex]
    if (waiter !== undefined) Object.assign(waiter, { phase, ticksSincePoll: 0 })
    next.arrivalOrder = next.arrivalOrder.filter((index) => index !== waiterIndex)
  }
}
