// Fencing tokens are based on the time in µs. This file derives that time from a clock that counts in ms.

/**
 * Returns a function that converts ms to µs. Repeated calls within one ms add 1, 2, 3 and so on, up to 999. So two
 * grants in the same ms get rising tokens, and the store does not have to read the key's previous token first.
 */
export function microsecondClock(): (nowMs: number) => number {
  let lastMs = 0
  let sequenceInMs = 0
  return (nowMs) => {
    sequenceInMs = nowMs === lastMs ? Math.min(sequenceInMs + 1, 999) : 0
    lastMs = nowMs
    return Math.floor(nowMs * 1000) + sequenceInMs
  }
}
