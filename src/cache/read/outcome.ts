// The result of a flight. It names the reads that may use its value by their numbers (see flights.ts).
import type { Entry } from '../backend/entry.js'

export interface Outcome {
  readonly payload: string
  /** The number of the last read that began before the load. 0 if another process has loaded the value. */
  readonly loadedAfter: number
  /** The stored entry, and the number of the last read that began before the store confirmed it. */
  readonly stored?: { readonly entry: Entry; readonly confirmedAfter: number }
}
