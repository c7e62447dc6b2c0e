// Lets a call of `once` wait while another call runs the work of the same key. The waiting call polls with backoff, at
// the slowest about twice a second. If the run is in this process, the call is woken as soon as the run ends.

import { backoffMs } from '../core/backoff.js'
import { getOrInsert } from '../core/maps.js'
import type { Records } from './contract.js'
import type { OnceSettings } from './options.js'
import { timeOf } from './run.js'

const POLL_BACKOFF = { minMs: 15, maxMs: 500 }

const waiting = new WeakMap<Records, Map<string, Set<() => void>>>()

/** Waits until the next poll is due, for at most `withinMs`. An abort of the signal ends the wait early. */
export async function waitForRun<T>(
  records: Records,
  { key, signal, clock, random }: OnceSettings<T>,
  withinMs: number,
  asked: number,
): Promise<void> {
  const { timeline, alarms } = timeOf(clock)
  const pauseMs = backoffMs(asked, POLL_BACKOFF) * (0.75 + 0.5 * random.unit())
  signal?.throwIfAborted()
  const byKey = getOrInsert(waiting, records, () => new Map())
  const waiters = getOrInsert(byKey, key, () => new Set())
  await new Promise<void>((resolve) => {
    const wake = (): void => {
      alarms.cancel(alarm)
      if (waiters.delete(wake) && waiters.size === 0) byKey.delete(key)
      signal?.removeEventListener('abort', wake)
      resolve()
    }
    // The extra millisecond ensures that the other run has expired on the store's clock.
    const alarm = alarms.set(timeline.now() + Math.min(withinMs + 1, pauseMs), wake)
    waiters.add(wake)
    signal?.addEventListener('abort', wake)
  })
}

/** Wakes the repeats that wait for a run of this process. */
export function wakeWaiters(records: Records, key: string): void {
  for (const wake of [...(waiting.get(records)?.get(key) ?? [])]) wake()
}
