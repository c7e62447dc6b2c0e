// Formats a duration for a message.

/** Rounds to a fitting unit: `40 ms`, `1.5 s`, `30 min`, `2 h`. */
export function describeDuration(ms: number): string {
  if (ms < 1_000) return `${Math.ceil(ms)} ms`
  if (ms < 120_000) return `${Number((ms / 1_000).toFixed(1))} s`
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`
  return `${Number((ms / 3_600_000).toFixed(1))} h`
}
