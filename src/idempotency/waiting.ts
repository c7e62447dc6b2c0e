// Lets a call of `once` wait while another call runs the work of the same key. The waiting call polls with backoff, at
// the slowest about twice a second. If the run is in this process, the call is woken as soon as the run ends.
import { backoffMs } from '../core/backoff.js'
import type { Records } from './contract.js'
import type { OnceSettings } from './options.js'
import { timeOf } from './run.js'

const POLL_BACKOFF = { minMs: 15, maxMs: 500 }

const waiting = new WeakMap<Records, Map<string, Set<() => void>>>()

/** Waits until the next poll is due, for at most `withinMs`. Rejects with the signal's reason if it aborts. */
export async function waitForRun<T>(
  records: Records,
  { key, signal, clock, random }: OnceSettings<T>,
  withinMs: number,
  asked: number,
): Promise<void> {
  const { timeline, alarms } = timeOf(clock)
  const pauseMs = backoffMs(asked, POLL_BACKOFF) * (0.75 + 0.5 * random.unit())
  signal?.throwIfAborted()
  await new Promise<void>((resolve, reject) => {
    const done = () => {
      alarms.cancel(alarm)
      remove(records, key, done)
      signal?.removeEventListener('abort', aborted)
      resolve()
    }
    const aborted = () => {
      done()
      reject(signal?.reason)
    }
    // The extra millisecond ensures that the other run has expired on the store's clock.
    const alarm = alarms.set(timeline.now() + Math.min(withinMs + 1, pauseMs), done)
    add(records, key, done)
    signal?.addEventListener('abort', aborted)
  })
}

/** Wakes the repeats that wait for a run of this process. */
export function wakeWaiters(records: Records, key: string): void {
  for (const wake of [...(waiting.get(records)?.get(key) ?? [])]) wake()
}

function add(records: Records, key: string, wake: () => void): void {
  const keys = waiting.get(records) ?? new Map<string, Set<() => void>>()
  waiting.set(records, keys)
  const waiters = keys.get(key) ?? new Set()
  keys.set(key, waiters)
  waiters.add(wake)
}

function remove(records: Records, key: string, wake: () => void): void {
  const keys = waiting.get(records)
  const waiters = keys?.get(key)
  waiters?.delete(wake)
  if (waiters?.size === 0) keys?.delete(key)
}
