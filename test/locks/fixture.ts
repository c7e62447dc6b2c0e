// The fixture of the client's tests: virtual time, a memory store behind a faulty network, and clients that share it.

import { sleep } from '../../src/core/sleep.js'
import { createLeases, type Lease, type LeaseEvent, type LeaseStore } from '../../src/index.js'
import type { ClientOptions } from '../../src/locks/options.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { type FaultyStore, faultyStore, seededRandom, VirtualClock } from '../../src/testing/index.js'

/** The value of `clock.monoMs()` at the start of a test. */
export const CLOCK_START_MS = 1_000

export interface ClientFixture {
  readonly clock: VirtualClock
  /** The store without the network, for inspecting and changing it directly. */
  readonly memory: LeaseStore
  /** The same store behind the network that the clients use. */
  readonly net: FaultyStore
  /**
   * Creates a client, which the store sees as a separate process. Clients are named `process-1`, `process-2` and so on,
   * and their events go to `events`.
   */
  client(options?: Partial<ClientOptions>): ReturnType<typeof createLeases>
  /** Resolves after `ms` of virtual time. */
  sleep(ms: number): Promise<void>
  readonly events: LeaseEvent[]
  eventsOfType<Type extends LeaseEvent['type']>(type: Type): Extract<LeaseEvent, { type: Type }>[]
  /** The name of the key's holder according to the store, or undefined if the key is free. */
  readHolder(key: string): Promise<string | undefined>
}

export interface ClientFixtureOptions {
  /** Whether the store queues its waiters. Default true. */
  fair?: boolean
  /** Whether the store supports local handovers. Default false. */
  localHandover?: boolean
  /** Whether the network drops a call at its timeout. Default true; false lets responses arrive late. */
  enforcesTimeouts?: boolean
}

export function createClientFixture({
  fair = true,
  localHandover = false,
  enforcesTimeouts = true,
}: ClientFixtureOptions = {}): ClientFixture {
  const clock = new VirtualClock({ monoMs: CLOCK_START_MS })
  const memory = memoryStore({ clock, localHandover })
  const innerStore: LeaseStore = { ...memory, capabilities: { ...memory.capabilities, fair } }
  const net = faultyStore(innerStore, { clock })
  const store = enforcesTimeouts ? net : withoutTimeouts(net)

  const events: LeaseEvent[] = []
  let clientCount = 0
  return {
    clock,
    memory,
    net,
    events,
    sleep: (ms) => sleep(clock, ms),
    client: (options) => {
      clientCount++
      return createLeases({
        store,
        clock,
        random: seededRandom(clientCount),
        holder: `process-${clientCount}`,
        closeStore: false,
        onEvent: (event) => events.push(event),
        ...options,
      })
    },
    eventsOfType: <Type extends LeaseEvent['type']>(type: Type) =>
      events.filter((event): event is Extract<LeaseEvent, { type: Type }> => event.type === type),
    readHolder: async (key) => {
      const record = await memory.inspect(key)
      return record?.state === 'held' ? record.holder : undefined
    },
  }
}

/** A store that ignores timeouts, so that its responses arrive late instead of never. */
export function withoutTimeouts(store: LeaseStore): LeaseStore {
  return {
    ...store,
    acquire: (request) => store.acquire(request),
    renew: (leases) => store.renew(leases),
    release: (grant) => store.release(grant),
    withdraw: (key, claim) => store.withdraw(key, claim),
  }
}

export interface TrackedPromise<T> {
  readonly state: () => 'waiting' | 'resolved' | 'rejected'
  /** Throws unless the promise has resolved. */
  readonly value: () => T
  /** Throws unless the promise has rejected. */
  readonly error: () => unknown
}

/** Exposes the state of a promise, for checking it while the test advances the clock. */
export function track<T>(promise: Promise<T>): TrackedPromise<T> {
  let state: 'waiting' | 'resolved' | 'rejected' = 'waiting'
  let value: T | undefined
  let error: unknown
  promise.then(
    (result) => {
      state = 'resolved'
      value = result
    },
    (thrown) => {
      state = 'rejected'
      error = thrown
    },
  )

  return {
    state: () => state,
    value: () => {
      if (state !== 'resolved') throw new Error(`the promise is ${state}, not resolved: ${String(error)}`)
      return value as T
    },
    error: () => {
      if (state !== 'rejected') throw new Error(`the promise is ${state}, not rejected`)
      return error
    },
  }
}

/** A promise that the test settles: `open` resolves it, and `fail` rejects it. */
export function createGate<T = void>(): {
  promise: Promise<T>
  open: (value: T) => void
  fail: (error: unknown) => void
} {
  let open: (value: T) => void = () => {}
  let fail: (error: unknown) => void = () => {}
  const promise = new Promise<T>((resolve, reject) => {
    open = resolve
    fail = reject
  })
  return { promise, open, fail }
}

/** Counts the abort events of a lease, and keeps the time and the reason of the first. */
export function watchSignal(
  lease: Pick<Lease, 'signal'>,
  clock: VirtualClock,
): { aborts: number; atMs: number; reason: unknown } {
  const watcher = { aborts: 0, atMs: Number.NaN, reason: undefined as unknown }
  const { signal } = lease
  signal.addEventListener('abort', () => {
    watcher.aborts++
    if (watcher.aborts > 1) return
    watcher.atMs = clock.monoMs()
    watcher.reason = signal.reason
  })
  return watcher
}
