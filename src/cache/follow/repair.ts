// In Postgres and MySQL, triggers record row changes for the cache. Replacing a trigger needs a lock on a table that
// may be busy, so these helpers retry the repair, and warn if the outdated triggers have to stay.
import type { Clock } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import { warn } from '../../core/warnings.js'

const RETRY_TIMEOUT_MS = 10_000
/**
 * While an attempt waits for the table's lock, the application's statements queue behind it. This pause between
 * attempts lets those statements run.
 */
const RETRY_DELAY_MS = 500

/** `change` must wait only briefly for the lock, because the application's writes are blocked during that wait. */
export async function retryWhileLocked<T>(
  clock: Clock,
  isLockError: (error: unknown) => boolean,
  change: () => Promise<T>,
): Promise<T> {
  for (const deadlineMonoMs = clock.monoMs() + RETRY_TIMEOUT_MS; ; await sleep(clock, RETRY_DELAY_MS)) {
    try {
      return await change()
    } catch (error) {
      if (!isLockError(error) || clock.monoMs() >= deadlineMonoMs) throw error
    }
  }
}

export function warnOutdatedTriggers(clock: Clock, tables: readonly string[], cause: unknown): void {
  warn(clock, {
    code: 'HOLDFAST_TRIGGERS_OUTDATED',
    key: tables.join(),
    summary: `could not replace the outdated triggers on ${tables.join(', ')}, so changes are recorded but may be missing new columns`,
    cause,
    nextStep: 'The follower replaces the triggers once this is fixed',
  })
}
