// Helpers for repairing triggers in Postgres and MySQL: retries on a locked table, and a warning about outdated
// triggers.
import type { Clock } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import { warn } from '../../core/warnings.js'

const PATIENCE_MS = 10_000
/** The pause between attempts. The last attempt blocked the application's statements, and the pause lets them run. */
const PAUSE_MS = 500

/** Repeats `change` while the table is locked. Each attempt waits only briefly, because writes queue behind it. */
export async function whileLocked(
  clock: Clock,
  isLocked: (error: unknown) => boolean,
  change: () => Promise<void>,
): Promise<void> {
  for (const endMs = clock.monoMs() + PATIENCE_MS; ; await sleep(clock, PAUSE_MS)) {
    try {
      return await change()
    } catch (error) {
      if (!isLocked(error) || clock.monoMs() >= endMs) throw error
    }
  }
}

export function warnOutdated(clock: Clock, tables: readonly string[], cause: unknown): void {
  warn(clock, {
    code: 'HOLDFAST_TRIGGERS_OUTDATED',
    key: tables.join(),
    summary: `changes of ${tables.join(', ')} are recorded, but by outdated triggers that could not be replaced`,
    cause,
    nextStep: 'Handlers may lack new columns until then. The follower keeps trying',
  })
}
