// Keeps a repair from racing with the restore of a backup. A restore drops the tables and creates them again. If
// Holdfast created a table or inserted a row in between, the restore would fail.
import type { Clock } from '../../../core/clock.js'
import { sleep } from '../../../core/sleep.js'

/** What a database shows of a restore at one moment. */
export interface RestoreActivity {
  /** Whether a restore is certainly running. */
  readonly isRestoring: boolean
  /** Whether a session that could be a restore hides its statements from this user. */
  readonly hasHiddenSession?: boolean
  /** If this differs between two readings, a restore may be running. */
  readonly fingerprint: string
}

export const RESTORE_POLL_MS = 1_000
/** A database can be busy with other work for hours, so a repair does not wait longer than this. */
const REPAIR_WAIT_MS = 60_000
const INSTALL_WAIT_MS = 10_000

/**
 * Polls until the database shows no restore and has stayed unchanged for one interval. `isBusy` means that the wait
 * timed out first.
 *
 * Pass `isSuspected` if something already points to a restore, such as dropped tables. Without it, the function waits
 * only if the first reading shows a restore or a hidden session.
 */
export async function awaitRestore(
  clock: Clock,
  readActivity: () => Promise<RestoreActivity>,
  isSuspected: boolean,
): Promise<{ hasWaited: boolean; isBusy: boolean }> {
  let previous = await readActivity()
  if (!isSuspected && !previous.isRestoring && previous.hasHiddenSession !== true)
    return { hasWaited: false, isBusy: false }

  const deadlineMonoMs = clock.monoMs() + (isSuspected ? REPAIR_WAIT_MS : INSTALL_WAIT_MS)
  for (;;) {
    await sleep(clock, RESTORE_POLL_MS)
    const current = await readActivity()
    const isBusy = current.isRestoring || current.fingerprint !== previous.fingerprint
    if (!isBusy || clock.monoMs() >= deadlineMonoMs) return { hasWaited: true, isBusy }
    previous = current
  }
}
