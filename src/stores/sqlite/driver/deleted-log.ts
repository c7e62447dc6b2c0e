// Recovers from the deletion of the write-ahead log, after which no other process would see this one's writes.
//
// POSIX drops all of a process's locks on a file when the process closes any descriptor of it, for example after
// copying the file. The next process to close the database then considers itself the last user, and deletes the log.
import { existsSync } from 'node:fs'
import { StoreError } from '../../../core/errors.js'
import { getOrInsert } from '../../../core/maps.js'
import { warn } from '../../../core/warnings.js'
import { closeQuietly, type FileOptions, type SqliteDatabase } from './client.js'
import { isBusy } from './failure.js'
import { findWalPath } from './files.js'

const describeDeletion = (path: string): string =>
  `${path}-wal was deleted while in use, usually because this process has read or copied the file, which releases its locks`

/**
 * Has an entry for each file of which this process may still have a deleted log open. Some drivers close a connection
 * only when its statements are garbage collected. The entry keeps them reachable while that would delete a new log.
 */
const statementOwnersByInode = new Map<string, object[]>()

const hasLog = (path: string): boolean => existsSync(findWalPath(path))

/**
 * The last connection to close copies its log into the file, and deletes whichever log is at the path. That saves the
 * commits in the deleted log, but if there is a new log, it destroys the commits in that one. A read-only connection
 * does neither, so in that case one is closed last.
 */
export function closeWithDeletedLog(
  db: SqliteDatabase,
  statementOwner: object,
  inode: string,
  options: FileOptions,
): void {
  const { path, clock } = options
  const statementOwners = getOrInsert(statementOwnersByInode, inode, () => [])

  let reader: SqliteDatabase | undefined
  try {
    if (hasLog(path)) {
      statementOwners.push(statementOwner)
      reader = openReadOnly(options)
      reader.exec('PRAGMA busy_timeout = 0; PRAGMA schema_version')
    }
  } catch {
    // The reader keeps its lock even if it cannot read the new log.
  }
  closeQuietly(db)
  if (reader !== undefined) closeQuietly(reader)

  warn(clock, {
    code: 'HOLDFAST_SQLITE_LOG',
    key: path,
    summary: `${describeDeletion(path)}. Holdfast reopens the file, but the latest writes may be lost`,
    nextStep: 'Make copies and backups in a child process',
  })
}

function openReadOnly({ path, Database }: FileOptions): SqliteDatabase {
  const DatabaseWithOptions: new (path: string, options: object) => SqliteDatabase = Database
  try {
    return new DatabaseWithOptions(path, { readOnly: true })
  } catch {
    return new DatabaseWithOptions(path, { readonly: true }) // better-sqlite3 and bun:sqlite reject the other spelling.
  }
}

/**
 * Throws if this process may still have a deleted log of the file open: in another thread, or in a driver that closes
 * late. The connections of a process share the log's index, so a new one would combine the old index with a new log.
 * Only an exclusive lock proves that none is left.
 */
export function checkDeletedLogIsClosed(inode: string, { path, Database }: FileOptions): void {
  if (!statementOwnersByInode.has(inode)) return
  if (!hasLog(path)) statementOwnersByInode.set(inode, [])

  const db = new Database(path)
  try {
    db.exec('PRAGMA busy_timeout = 0; PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT')
    statementOwnersByInode.delete(inode)
  } catch (error) {
    if (!isBusy(error)) throw error
    // At a normal exit, such a driver closes the old connection, which deletes the new log.
    const advice = 'kill this process with SIGKILL and restart it, and make copies in a child process'
    throw new StoreError(`${describeDeletion(path)}: ${advice}`, { outcome: 'none' })
  } finally {
    closeQuietly(db)
  }
}
