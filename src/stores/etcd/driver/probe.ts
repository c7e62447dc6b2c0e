// An unresponsive endpoint would cost the first request a whole timeout, so the client first looks for one that works.
// The probes are staggered (hedged requests): if the first endpoint fails or takes a moment, the second is probed too,
// and so on. A healthy first endpoint therefore costs only one request.

import type { Clock, Timer } from '../../../core/clock.js'
import type { ConnectionSettings } from './client.js'

/** Even if no endpoint responds, all probes start within this fraction of `timeoutMs`. */
const STAGGER_FRACTION = 0.1

/**
 * A linearizable read: an etcd server can serve it only while connected to a majority of the cluster. A status below
 * 500, such as the refusal of a missing login, also shows that the server is alive.
 */
const PROBE_REQUEST = {
  method: 'POST',
  headers: { accept: 'application/json' },
  body: '{"key":"AA==","count_only":true}',
} as const

/**
 * Returns the index of the first endpoint to answer. The result is undefined if every endpoint has failed, if
 * `timeoutMs` has passed, or if `signal` has aborted.
 */
export async function findResponsiveEndpoint(
  connection: ConnectionSettings,
  clock: Clock,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<number | undefined> {
  const { urls } = connection
  const staggerMs = (STAGGER_FRACTION * timeoutMs) / urls.length
  const controller = new AbortController()
  const timers: Timer[] = []
  const probedIndexes = new Set<number>()
  let failureCount = 0

  const responsiveIndex = await new Promise<number | undefined>((resolve) => {
    const probe = async (index: number): Promise<void> => {
      if (index === urls.length || probedIndexes.has(index) || controller.signal.aborted) return
      probedIndexes.add(index)
      timers.push(clock.setTimer(staggerMs, () => void probe(index + 1)))

      try {
        const response = await connection.fetch(`${urls[index]}/kv/range`, {
          ...PROBE_REQUEST,
          signal: controller.signal,
        })
        await response.text()
        if (response.status < 500) return resolve(index)
      } catch {} // If no endpoint works, the real request that follows will fail and report the reason.
      failureCount++
      if (failureCount === urls.length) resolve(undefined)
      else void probe(index + 1)
    }

    timers.push(clock.setTimer(timeoutMs, () => resolve(undefined)))
    signal.addEventListener('abort', () => resolve(undefined), { once: true })
    void probe(0)
  })

  for (const timer of timers) timer.cancel()
  controller.abort()
  return responsiveIndex
}
