// Measures a server's clock against this machine's. A reading can be off by half its round trip, so the reading with
// the shortest round trip is used.

export interface ClockReading {
  /** How far the server is ahead, in ms. */
  readonly offsetMs: number
  readonly errorMs: number
  /** Round trips, sorted. */
  readonly roundTripsMs: readonly number[]
}

const ROUNDS = 15

/** `readServerMs` returns the server's time in ms since 1970. */
export async function measureServerClock(readServerMs: () => Promise<number>): Promise<ClockReading> {
  await readServerMs() // warms up the connection
  let best = { offsetMs: 0, errorMs: Number.POSITIVE_INFINITY }
  const roundTripsMs: number[] = []
  for (let round = 0; round < ROUNDS; round++) {
    const sentAtMs = performance.now()
    const wallMs = performance.timeOrigin + sentAtMs
    const serverMs = await readServerMs()
    const roundTripMs = performance.now() - sentAtMs
    roundTripsMs.push(roundTripMs)
    // 1 ms is added, because that is the resolution of the wall clock on some platforms.
    const errorMs = roundTripMs / 2 + 1
    if (errorMs < best.errorMs) best = { offsetMs: serverMs - (wallMs + roundTripMs / 2), errorMs }
  }
  return { ...best, roundTripsMs: roundTripsMs.sort((a, b) => a - b) }
}
