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
  /** The expected failure of the naive client. */
  readonly naive: RegExp
  run(stage: CaseFixture): Promise<void>
}

/** The fixture of a case: a store behind a faulty network, clients, and control over time. */
export interface CaseFixture {
  client(): CaseClient
  readonly memory: LeaseStore
  readonly net: FaultyStore
  /** Advances all clocks. */
  advance(ms: number): Promise<void>
  /** The host of the clients sleeps: the store's time and the time of day go on, its monotonic clock stands still. */
  suspendHost(ms: number): void
  /** The outcome of a promise, which must come within so many ms. */
  settleWithin<T>(promise: Promise<T>, withinMs: number): Promise<Outcome<T>>
}

export type Outcome<T> = { readonly value: T; readonly error?: undefined } | { readonly error: Error }

export interface TimeControl {
  advance(ms: number): Promise<void>
  stepWall(ms: number): void
}

export function createCaseFixture(make: (store: LeaseStore) => CaseClient, time: TimeControl): CaseFixture {
  let sleptMs = 0
  const storeClock = {
    monoMs: () => performance.now() + sleptMs,
    wallMs: () => Date.now(),
    setTimer: () => ({ cancel() {}, keepAlive() {} }),
  }
  const memory = memoryStore({ clock: storeClock })
  const net = faultyStore(memory)
  return {
    client: () => make(net),
    memory,
    net,
    advance: time.advance,
    suspendHost(ms) {
      sleptMs += ms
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
      for (let passedMs = 0; settled === undefined && passedMs < withinMs; passedMs += 10) await time.advance(10)
      return settled ?? fail(`no answer within ${withinMs} ms`)
    },
  }
}

/** The case has failed, and this is why. */
export function fail(why: string): never {
  throw new Error(why)
}

export function check(condition: unknown, why: string): asserts condition {
  if (!condition) fail(why)
}
