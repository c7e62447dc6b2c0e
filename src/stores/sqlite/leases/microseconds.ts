// Tokens are based on the time in µs. This file derives that time from a clock that counts in ms.

/** Counts the calls within one ms, so that the fast path gets a higher token without reading the previous token. */
export function microsecondClock(): (nowMs: number) => number {
  let lastMs = 0
  let grants = 0
  return (nowMs) => {
    grants = nowMs === lastMs ? Math.min(grants + 1, 999) : 0
    lastMs = nowMs
    return Math.floor(nowMs * 1000) + grants
  }
}
