// Shuts a client down. The client keeps renewing each lease while it waits for the work under that lease to end.
// Otherwise another process could take the key while the work is still running (G12).

import { DrainTimeoutError } from '../core/errors.js'
import { waitAtMost } from '../core/time-limit.js'
import type { ClientContext } from './context.js'
import type { LocalQueues } from './local-queue.js'

export const DEFAULT_DRAIN_MS = 10_000

/** After `drainMs` is over, the client waits at most this much longer for `store.close()`. */
const STORE_CLOSE_MS = 2_000

/** How long `stop` and `close` wait for the record of a term's or a run's end. Without it, the process seems to have died. */
export const RECORD_WRITES_WAIT_MS = 1_000

/** With `finishOnShutdown`, a run gets this share of `drainMs`. The rest is for stopping and for recording the end. */
export const FINISH_FRACTION_OF_DRAIN = 0.9

/** The runs with `finishOnShutdown`. Until they have ended, the client grants leases as usual. */
export interface FinishingRuns {
  readonly ended: Promise<unknown>
  /**
   * When the first of them got its lease. An older lease is none of their inner leases. Any newer one may be, so it
   * gets the extra time too, even if it is unrelated.
   */
  readonly sinceMs: number
}

export async function closeClient(
  context: ClientContext,
  queues: LocalQueues,
  drainMs: number,
  closeStore: boolean,
  finishing: FinishingRuns | undefined,
): Promise<void> {
  const { held, withdrawals, recordWrites, store, timeline } = context
  const untilMs = timeline.now() + drainMs
  context.stopping = true
  if (finishing !== undefined) {
    for (const lease of held.all()) if (lease.receivedMs < finishing.sinceMs) lease.close()
    await waitUntil(context, timeline.now() + FINISH_FRACTION_OF_DRAIN * drainMs, () => finishing.ended)
  }
  context.closing = true
  queues.close()
  for (const lease of held.all()) lease.close()
  await waitUntil(context, untilMs, () => held.drained())
  const overdue = held.all().filter((lease) => lease.endError === undefined)
  for (const lease of overdue) lease.lose('closing')
  if (recordWrites.size > 0)
    await waitUntil(context, Math.min(untilMs, timeline.now() + RECORD_WRITES_WAIT_MS), () => Promise.all(recordWrites))
  await waitUntil(context, untilMs, () => withdrawals.settled())
  context.closed = true
  if (closeStore) await waitUntil(context, untilMs + STORE_CLOSE_MS, () => store.close())
  const keys = overdue.map((lease) => lease.key)
  if (keys.length > 0) throw new DrainTimeoutError(keys, drainMs)
}

/** Waits for a step, at most until `untilMs`. A step that fails does not stop the shutdown. */
async function waitUntil(
  { alarms, timeline }: ClientContext,
  untilMs: number,
  step: () => Promise<unknown>,
): Promise<void> {
  await waitAtMost(alarms, untilMs - timeline.now(), Promise.resolve().then(step)).catch(() => {})
}
