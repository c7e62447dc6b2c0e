// The store that the conformance suite tests, and the factory that creates it.
import type { LeaseStore } from '../../protocol/contract.js'

/** The store under test, and functions that control its environment. */
export interface ConformanceTarget {
  readonly store: LeaseStore
  /** Lets at least `ms` pass on the clock that decides expiry: moves a virtual clock, or waits. */
  passMs(ms: number): Promise<void>
  /**
   * Some cases wait for a lease to expire. This is the TTL of such a lease, in ms. The default of 10,000 suits a
   * virtual clock. With a real clock, use about 500: the TTL must exceed the time between two commands on a busy
   * machine.
   */
  readonly ttlMs?: number
  /** Opens another store object on the same data, to act as a second process. The suite closes it after the case. */
  open?(): LeaseStore | Promise<LeaseStore>
  /** Deletes the records of all free keys that the store is allowed to prune. */
  prune?(): unknown
  /** Runs after the case, after every handle has been closed. */
  close?(): unknown
}

/** Creates a target for one case. Targets may share their data, since each case uses its own keys. */
export type ConformanceFactory = () => ConformanceTarget | Promise<ConformanceTarget>
