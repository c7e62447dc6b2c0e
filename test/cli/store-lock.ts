// Uses the write lock of a test's SQLite store to stall the store, or to freeze a holder at a safe moment.
import { DatabaseSync } from '@photostructure/sqlite'
import { readThreadStates } from '../servers/ps.js'
import { waitUntil } from '../servers/waiting.js'
import type { Workspace } from './harness.js'

/** Blocks all writes to the store, after any write in progress. Returns the function that allows them again. */
export function lockStore(workspace: Workspace): () => void {
  const db = new DatabaseSync(workspace.file('leases.db'))
  db.exec('PRAGMA busy_timeout = 30000; BEGIN IMMEDIATE')
  return () => {
    db.exec('ROLLBACK')
    db.close()
  }
}

/** Stops a holder with SIGSTOP between two writes. Stopped during a renewal, it would block every other process. */
export async function freezeHolder(workspace: Workspace, pid: number): Promise<void> {
  const unlock = lockStore(workspace)
  try {
    process.kill(pid, 'SIGSTOP')
    await waitUntil('the holder has stopped', () => readThreadStates(pid).every((state) => state === 'T'))
  } finally {
    unlock()
  }
}
