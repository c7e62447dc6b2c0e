// An instant is a point in time, recorded on both the monotonic clock and the wall clock. Either clock can fall behind:
// the monotonic clock stops while the machine sleeps, and the wall clock can be set back. So an instant counts as
// reached as soon as one of the two clocks reaches it.

export interface Instant {
  /** `process.hrtime`: counts from an origin that the processes of one machine share. */
  readonly monoMs: number
  /** Since 1970. */
  readonly wallMs: number
}

export const now = (): Instant => ({ monoMs: Number(process.hrtime.bigint()) / 1e6, wallMs: Date.now() })

export const addMs = (at: Instant, ms: number): Instant => ({ monoMs: at.monoMs + ms, wallMs: at.wallMs + ms })

export const minInstant = (a: Instant, b: Instant): Instant => ({
  monoMs: Math.min(a.monoMs, b.monoMs),
  wallMs: Math.min(a.wallMs, b.wallMs),
})

/** The time until `at`: 0 or less once it is reached. */
export const msUntil = (at: Instant, from: Instant): number =>
  Math.min(at.monoMs - from.monoMs, at.wallMs - from.wallMs)
