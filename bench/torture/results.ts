// The format of results.json, from which the comparison page and results.md are generated.
import type { Verdict } from './fault.js'

export const SETTINGS = ['defaults', 'tuned'] as const
export type Settings = (typeof SETTINGS)[number]

export interface Size {
  /** The size of the unpacked package, without its dependencies. */
  readonly packageBytes: number
  /** What a Redis lock adds to a minified bundle, with all dependencies but ioredis. */
  readonly bundleBytes: number
}

/** What a library costs when nothing fails. */
export interface Footprint extends Size {
  /** How many locks were acquired and released, each with its own key. */
  readonly locks: number
  /** The commands that Redis ran for each lock, including those inside scripts. */
  readonly commandsPerLock: number
  readonly keysLeft: number
  /** The memory of all those keys. */
  readonly bytesLeft: number
  /** The median time until those keys expire. It is missing if there are none, or they never expire. */
  readonly keysExpireInMs?: number
}

export interface TestedLibrary {
  readonly name: string
  /** Its public name and its version. */
  readonly label: string
  readonly setup: string
  readonly tuning?: string | undefined
  readonly footprint: Footprint
}

/** The verdicts of one test on one library, with one for each run. */
export interface Cell extends Record<Settings, Verdict[]> {
  readonly fault: string
  readonly library: string
}

export interface LockResults {
  /** A sentence with the date, the versions and the hardware. */
  readonly environment: string
  readonly runs: number
  readonly commandTimeoutMs: number
  /** Holdfast is the first. */
  readonly libraries: readonly TestedLibrary[]
  readonly faults: readonly Record<'name' | 'title' | 'description' | 'expected', string>[]
  readonly cells: readonly Cell[]
}
