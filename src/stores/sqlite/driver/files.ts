// Identifies a database's files on disk, so that a connection can notice when one of them is deleted or replaced.
import { existsSync, realpathSync, statSync } from 'node:fs'

export function readInode(path: string): string {
  const stat = statSync(path, { throwIfNoEntry: false })
  return stat === undefined ? 'none' : `${stat.dev}:${stat.ino}`
}

/** If `path` is a symbolic link, SQLite keeps the log beside its target. */
export function findWalPath(path: string): string {
  const walBesidePath = `${path}-wal`
  if (existsSync(walBesidePath)) return walBesidePath
  try {
    const walBesideTarget = `${realpathSync(path)}-wal`
    return existsSync(walBesideTarget) ? walBesideTarget : walBesidePath
  } catch {
    return walBesidePath // Node's permission model can deny access to the target.
  }
}

/** The database file and its write-ahead log, as they were when a connection had just opened them. */
export class OpenedFiles {
  readonly inode: string
  readonly #path: string
  readonly #logInode: string | undefined

  constructor(path: string) {
    this.#path = path
    this.inode = readInode(path)
    // Windows does not delete an open file.
    this.#logInode = process.platform === 'win32' ? undefined : readInode(findWalPath(path))
  }

  isFileReplaced(): boolean {
    return readInode(this.#path) !== this.inode
  }

  /** False if the file itself has been replaced too. Never throws, because it also runs while an error is handled. */
  isLogDeleted(): boolean {
    if (this.#logInode === undefined) return false
    try {
      // The log is looked for each time, because a deploy can turn the path into a symbolic link to the same file.
      return readInode(findWalPath(this.#path)) !== this.#logInode && !this.isFileReplaced()
    } catch {
      return false
    }
  }
}
