// Safe checkpoints for SQLite versions that can lose committed writes (version.ts). Writes are lost only if another
// connection restarts the log just as a checkpoint begins. A restart needs the write lock. So automatic checkpoints are
// off, and each checkpoint runs under the write lock. A second connection makes the checkpoint, because SQLite refuses
// one inside a transaction.
import { statSync } from 'node:fs'
import { LOG_BYTES } from '../leases/schema.js'
import { closeQuietly, rollbackQuietly, type SqliteDatabase, type SqliteDatabaseClass } from './client.js'

/**
 * Twice the size that starts an automatic checkpoint, so that processes whose SQLite has the bug fix get to checkpoint
 * first.
 */
const DUE_BYTES = 2 * LOG_BYTES

/** Turns automatic checkpoints off. Returns a function that makes a checkpoint if one is due. */
export function lockedCheckpoints(db: SqliteDatabase, path: string, Database: SqliteDatabaseClass): () => void {
  // A restarted log is truncated to this limit. So the size of the log shows whether a checkpoint is due.
  db.exec(`PRAGMA wal_autocheckpoint = 0; PRAGMA journal_size_limit = ${LOG_BYTES}`)
  return () => {
    const size = statSync(`${path}-wal`, { throwIfNoEntry: false })?.size ?? 0
    if (size < DUE_BYTES) return
    let copying: SqliteDatabase | undefined
    try {
      db.exec('BEGIN IMMEDIATE')
      copying = new Database(path)
      copying.exec('PRAGMA busy_timeout = 0; PRAGMA wal_checkpoint(PASSIVE)')
    } catch {
      // Another process has the lock, or the disk is full. The next call tries again.
    } finally {
      if (copying !== undefined) closeQuietly(copying)
      rollbackQuietly(db)
    }
  }
}
