// Known failures of lock libraries, as data. The client must pass each case, and the naive client must fail it for the
// stated reason. The test runner fakes the platform's timers, so both clients run unmodified.
import type { Grant, LeaseStore } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { type FaultyStore, faultyStore } from '../../../src/testing/index.js'

/** The part of a lease that the cases use. */
export interface CaseLease {
  readonly key: string
  readonly token: number
  readonly grant: Grant
  readonly held: boolean
  readonly remainingMs: number
  readonly signal: AbortSignal
  renew(): Promise<void>
  release(): Promise<unknown>
}

export interface CaseOptions {
  ttlMs?: number
  waitMs?: number
  renewEveryMs?: number
  renew?: boolean
  signal?: AbortSignal
}

/** The part of a client that the cases use. */
export interface CaseClient {
  acquire(key: string, options?: CaseOptions): Promise<CaseLease>
  tryAcquire(key: string, options?: CaseOptions): Promise<CaseLease | null>
  hold<T>(key: string, options: CaseOptions, work: (lease: CaseLease) => T | PromiseLike<T>): Promise<T>
}

export interface ClientCase {
  readonly title: string
  /** Matches the message with which the naive client must fail. */
  readonly naiveFailure: RegExp
  run(fixture: CaseFixture): Promise<void>
}

/** The fixture of a case: a store behind a faulty network, clients, and control over time. */
export interface CaseFixture {
  client(): CaseClient
  readonly memory: LeaseStore
  readonly net: FaultyStore
  /** Advances all clocks. */
  advance(ms: number): Promise<void>
  /** Suspends the clients' host: its monotonic clock stands still, while its wall clock and the store's time go on. */
  suspendHost(ms: number): void
  /** Advances time until the promise settles, and returns its outcome. Fails if that takes longer than `withinMs`. */
  settleWithin<T>(promise: Promise<T>, withinMs: number): Promise<Outcome<T>>
}

export type Outcome<T> = { readonly value: T; readonly error?: undefined } | { readonly error: Error }

export interface TimeControl {
  advance(ms: number): Promise<void>
  /** Moves only the wall clock. */
  stepWall(ms: number): void
}

export function createCaseFixture(createClient: (store: LeaseStore) => CaseClient, time: TimeControl): CaseFixture {
  let suspendedMs = 0
  const storeClock = {
    monoMs: () => performance.now() + suspendedMs,
    wallMs: () => Date.now(),
    setTimer: () => ({ cancel() {}, keepAlive() {} }),
  }
  const memory = memoryStore({ clock: storeClock })
  const net = faultyStore(memory)

  return {
    client: () => createClient(net),
    memory,
    net,
    advance: time.advance,
    suspendHost(ms) {
      suspendedMs += ms
      time.stepWall(ms)
    },
    async settleWithin<T>(promise: Promise<T>, withinMs: number) {
      let settled: Outcome<T> | undefined
      promise.then(
        (value) => {
          settled = { value }
        },
        (error) => {
          settled = { error }
        },
      )

      for (let elapsedMs = 0; settled === undefined && elapsedMs < withinMs; elapsedMs += 10) await time.advance(10)
      return settled ?? fail(`the call did not settle within ${withinMs} ms`)
    },
  }
}

/** Fails the case. For the naive client, the message must match the case's expected failure. */
export function fail(message: string): never {
  throw new Error(message)
}

export function check(condition: unknown, message: string): asserts condition {
  if (!condition) fail(message)
}
