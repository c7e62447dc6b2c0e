// The store that the conformance suite tests, and the factory that creates it.
import type { LeaseStore } from '../../protocol/contract.js'

/** The store under test, and functions that control its environment. */
export interface ConformanceTarget {
  readonly store: LeaseStore
  /** Lets at least `ms` pass on the clock that decides expiry: moves a virtual clock, or waits. */
  passMs(ms: number): Promise<void>
  /**
   * The ttl of the leases that cases let expire, in ms. Default 10,000, for virtual clocks. On a real clock it must
   * exceed the time between two commands on a busy machine: about 500.
   */
  readonly ttlMs?: number
  /** Another handle on the same data, as another process would have it. Closed after the case. */
  open?(): LeaseStore | Promise<LeaseStore>
  /** Deletes the records of all free keys that the store is allowed to forget. */
  prune?(): unknown
  /** Runs after the case, after every handle has been closed. */
  close?(): unknown
}

/** Makes a target for one case. Targets may share their data, since each case uses its own keys. */
export type ConformanceFactory = () => ConformanceTarget | Promise<ConformanceTarget>
