// The write lock of a test's SQLite store.
import { DatabaseSync } from '@photostructure/sqlite'
import { readThreadStates } from '../servers/ps.js'
import { waitUntil } from '../servers/waiting.js'
import type { Workspace } from './harness.js'

/** Blocks all writes to the store, after any write in progress. Returns the function that allows them again. */
export function lockStore(at: Workspace): () => void {
  const db = new DatabaseSync(at.file('leases.db'))
  db.exec('PRAGMA busy_timeout = 30000; BEGIN IMMEDIATE')
  return () => {
    db.exec('ROLLBACK')
    db.close()
  }
}

/** Stops a holder with SIGSTOP between two writes. Stopped during a renewal, it would block every other process. */
export async function freezeHolder(at: Workspace, pid: number): Promise<void> {
  const unlock = lockStore(at)
  try {
    process.kill(pid, 'SIGSTOP')
    await waitUntil('the holder has stopped', () => readThreadStates(pid).every((state) => state === 'T'))
  } finally {
    unlock()
  }
}
