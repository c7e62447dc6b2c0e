// Finds an endpoint that answers. The endpoints are asked in their order, each a moment after the one before, so a healthy
// first endpoint is chosen with one request.

import type { Clock, Timer } from '../../../core/clock.js'
import type { Connection } from './client.js'

/**
 * All endpoints are asked within this fraction of `withinMs`. With the defaults and three endpoints, each is asked 250
 * ms before the next.
 */
const ASKING_SHARE = 0.1

/** A linearizable read, which a member answers only if it reaches a majority. A refusal also shows that it is alive. */
const PROBE = {
  method: 'POST',
  headers: { accept: 'application/json' },
  body: '{"key":"AA==","count_only":true}',
} as const

/**
 * Returns the index of the first endpoint to answer. Returns undefined if all fail, after `withinMs`, or when `signal`
 * aborts.
 */
export async function firstToAnswer(
  connection: Connection,
  clock: Clock,
  withinMs: number,
  signal: AbortSignal,
): Promise<number | undefined> {
  const { urls } = connection
  const ending = new AbortController()
  const timers: Timer[] = []
  const asked = new Set<number>()
  let failures = 0
  const found = await new Promise<number | undefined>((resolve) => {
    const ask = async (index: number): Promise<void> => {
      if (index === urls.length || asked.has(index) || ending.signal.aborted) return
      asked.add(index)
      timers.push(clock.setTimer((ASKING_SHARE * withinMs) / urls.length, () => void ask(index + 1)))
      try {
        const response = await connection.fetch(`${urls[index]}/kv/range`, { ...PROBE, signal: ending.signal })
        await response.text()
        if (response.status < 500) return resolve(index)
      } catch {} // The caller's own request reports why an endpoint fails.
      if (++failures === urls.length) resolve(undefined)
      else void ask(index + 1)
    }
    timers.push(clock.setTimer(withinMs, () => resolve(undefined)))
    signal.addEventListener('abort', () => resolve(undefined), { once: true })
    void ask(0)
  })
  for (const timer of timers) timer.cancel()
  ending.abort()
  return found
}
