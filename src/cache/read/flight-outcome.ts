// The result of a flight: a load that concurrent reads of one key share (see flights.ts).
//
// Suppose that a flight loads a row, a write changes the row, and then a new read joins the flight. The new read must
// not get the old row. So reads are numbered in the order in which they begin, and the result carries the number of the
// last read that may use it.
import type { CacheEntry } from '../backend/entry.js'

/** An encoded value, or the loaded value itself if it cannot be encoded. */
export type Payload = string | { readonly uncacheable: unknown }

export interface FlightSuccess {
  readonly payload: Payload
  /** Identifies the encoding. Namespaces with one name share flights, but can differ in `shapeVersion` or codec. */
  readonly shape: string
  /** The number of the last read that began before the load. 0 if another process has loaded the value. */
  readonly loadedAfter: number
  /**
   * Set if the store has returned or accepted this entry, which proves that the entry was still current.
   * `confirmedAfter` is the number of the last read that began before that request to the store.
   */
  readonly stored?: { readonly entry: CacheEntry; readonly confirmedAfter: number }
}

export interface FlightFailure {
  readonly error: unknown
  /** Reads with a higher number try again instead of getting the error. Infinite if no read is too recent for it. */
  readonly loadedAfter: number
  readonly initiatingReadNumber: number
  /** The function that the initiating read passed as its loader. */
  readonly origin: unknown
  /** Whether the load had several keys, any of which may have caused the error. */
  readonly isOfBatch: boolean
}

export type FlightOutcome = FlightSuccess | FlightFailure

export interface JoinableFlight {
  /** Never rejects. */
  readonly outcome: Promise<FlightOutcome>
  readonly shape: string
  /** Whether a reload has started the flight. */
  readonly isBackground: boolean
  bypassLoadLimit(): void
}
