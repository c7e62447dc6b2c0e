// Finds an etcd endpoint that answers. The first endpoint is asked first. If it fails or stays silent for a moment, the
// second endpoint is asked too, and so on. So a healthy first endpoint costs only one request.

import type { Clock, Timer } from '../../../core/clock.js'
import type { ConnectionSettings } from './client.js'

/**
 * Even if no endpoint answers, every endpoint is asked during the first tenth of `withinMs`. With the default timeouts
 * and three endpoints, the requests start 250 ms apart.
 */
const ASKING_SHARE = 0.1

/**
 * A linearizable read: an etcd server can serve it only while connected to a majority of the cluster. A status below
 * 500, such as the refusal of a missing login, also shows that the server is alive.
 */
const PROBE = {
  method: 'POST',
  headers: { accept: 'application/json' },
  body: '{"key":"AA==","count_only":true}',
} as const

/**
 * Returns the index of the first endpoint to answer. The result is undefined if every endpoint has failed, if
 * `withinMs` has passed, or if `signal` has aborted.
 */
export async function findResponsiveEndpoint(
  connection: ConnectionSettings,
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
      } catch {} // If no endpoint works, the real request that follows will fail and report the reason.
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
