// Graceful shutdown of a client. Releasing its leases immediately would let another process take a key while the work
// under it is still running. So the client asks the work to stop, and keeps renewing the leases for up to `drainMs`.

import { DrainTimeoutError } from '../core/errors.js'
import { waitAtMost } from '../core/time-limit.js'
import type { LocksContext } from './context.js'
import type { LocalQueues } from './local-queue.js'

export const DEFAULT_DRAIN_MS = 10_000

const STORE_CLOSE_GRACE_MS = 2_000

/**
 * How long to wait for the write that records the end of a leader's term or of a scheduled run. Without that record,
 * the process appears to have crashed.
 */
export const RECORD_WRITES_WAIT_MS = 1_000

/** With `finishOnShutdown`, a run gets this share of `drainMs`. The rest is for stopping and for recording the end. */
export const FINISH_FRACTION_OF_DRAIN = 0.9

/** The scheduled runs that may finish during a shutdown (`finishOnShutdown`). They can still acquire leases. */
export interface FinishingRuns {
  readonly ended: Promise<unknown>
  /**
   * When the first of these runs got its lease. Any newer lease may have been acquired inside one of the runs, so it
   * gets the extra time too, even if it is unrelated.
   */
  readonly sinceMs: number
}

export async function closeClient(
  context: LocksContext,
  queues: LocalQueues,
  drainMs: number,
  shouldCloseStore: boolean,
  finishingRuns: FinishingRuns | undefined,
): Promise<void> {
  const { held, withdrawals, recordWrites, store, timeline } = context
  const drainEndsAtMs = timeline.now() + drainMs

  // Tasks start no new work from here on. `lease.close()` only aborts the lease's signal, which asks its work to stop.
  context.stopping = true
  if (finishingRuns !== undefined) {
    for (const lease of held.all()) if (lease.receivedMs < finishingRuns.sinceMs) lease.close()
    const runsDeadlineMs = timeline.now() + FINISH_FRACTION_OF_DRAIN * drainMs
    await awaitStep(context, runsDeadlineMs, () => finishingRuns.ended)
  }

  // From here on, nothing new is acquired.
  context.closing = true
  queues.close()
  for (const lease of held.all()) lease.close()
  await awaitStep(context, drainEndsAtMs, () => held.drained())
  const overdueLeases = held.all().filter((lease) => lease.endError === undefined)
  for (const lease of overdueLeases) lease.lose('closing')

  // Wait for background writes, including withdrawals, which cancel abandoned requests in the store.
  if (recordWrites.size > 0) {
    const writesDeadlineMs = Math.min(drainEndsAtMs, timeline.now() + RECORD_WRITES_WAIT_MS)
    await awaitStep(context, writesDeadlineMs, () => Promise.all(recordWrites))
  }
  await awaitStep(context, drainEndsAtMs, () => withdrawals.settled())

  // From here on, nothing is retried.
  context.closed = true
  if (shouldCloseStore) await awaitStep(context, drainEndsAtMs + STORE_CLOSE_GRACE_MS, () => store.close())

  const overdueKeys = overdueLeases.map((lease) => lease.key)
  if (overdueKeys.length > 0) throw new DrainTimeoutError(overdueKeys, drainMs)
}

/** Ignores a failure of the step, so that the shutdown continues. */
async function awaitStep(
  { alarms, timeline }: LocksContext,
  deadlineMs: number,
  step: () => Promise<unknown>,
): Promise<void> {
  await waitAtMost(alarms, deadlineMs - timeline.now(), Promise.resolve().then(step)).catch(() => {})
}
