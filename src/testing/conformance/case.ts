// The types of the conformance suite. Cases are data, so that any test runner can run them on any store.
import type { ConformanceWorld } from './world.js'

/** The guarantees of the contract that cases cite (docs/guarantees.md). */
export type Guarantee = 'G1' | 'G2' | 'G3' | 'G4' | 'G6' | 'G8' | 'G11' | 'G13'

/** A feature of the store or its target that a case needs. */
export type ConformanceNeed =
  | 'fair'
  /** @deprecated No case needs it. */
  | 'tellsTurns'
  | 'successors'
  | 'lastRenewal'
  | 'limit'
  | 'tokenFloor'
  | 'watch'
  | 'open'
  | 'prune'

/** One requirement of the store contract. */
export interface ConformanceCase {
  /** Stable, unique; starts with the guarantee. */
  readonly id: string
  readonly guarantee: Guarantee
  /** The requirement in words. */
  readonly title: string
  /** Whether the case targets a known kind of fault. Holdfast's tests check that a store with that fault fails it. */
  readonly aboutFault: boolean
  /** The case is skipped if one of these features is missing. */
  readonly needs?: readonly ConformanceNeed[]
  /** Rejects if the store does not meet the requirement. */
  run(world: ConformanceWorld): Promise<void>
}
