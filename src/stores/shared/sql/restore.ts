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
 * Waits until no restore is running, and returns whether one may still be running when the time is over. With
 * `isSuspected`, the database has to stay unchanged for a second. Otherwise only a certain or a hidden restore
 * causes a wait.
 */
export async function awaitRestore(
  clock: Clock,
  read: () => Promise<RestoreActivity>,
  isSuspected: boolean,
): Promise<{ hasWaited: boolean; isBusy: boolean }> {
  let before = await read()
  if (!isSuspected && !before.isRestoring && before.hasHiddenSession !== true)
    return { hasWaited: false, isBusy: false }
  const endMonoMs = clock.monoMs() + (isSuspected ? REPAIR_WAIT_MS : INSTALL_WAIT_MS)
  for (;;) {
    await sleep(clock, RESTORE_POLL_MS)
    const now = await read()
    const isBusy = now.isRestoring || now.fingerprint !== before.fingerprint
    if (!isBusy || clock.monoMs() >= endMonoMs) return { hasWaited: true, isBusy }
    before = now
  }
}
