// Keeps the store's connection usable. It reopens the file in three cases:
//
// - The file was deleted or replaced, so other processes cannot see the leases in it.
// - Its write-ahead log was deleted (see deleted-log.ts).
// - Any error occurred, because a connection with a half-finished statement may never commit again.
import type { FileOptions } from './client.js'
import { FileConnection } from './connection.js'
import { checkDeletedLogIsClosed } from './deleted-log.js'
import { readInode } from './files.js'

const FILE_CHECK_INTERVAL_MS = 250
/** Writes to a deleted log can corrupt the file, so this check is far more frequent. */
const LOG_CHECK_INTERVAL_MS = 1

/** Held weakly, so that a store that is never closed can still be garbage collected. */
const connectedManagers = new Set<WeakRef<ConnectionManager>>()

export class ConnectionManager {
  readonly #options: FileOptions
  readonly #weakRef = new WeakRef(this)
  #connection: FileConnection | undefined
  #fileCheckedAtMonoMs = 0
  #logCheckedAtMonoMs = 0

  constructor(options: FileOptions) {
    this.#options = options
  }

  /** Returns the connection. Throws the driver's error, such as BUSY, if it cannot be opened. */
  get(): FileConnection {
    const nowMonoMs = this.#options.clock.monoMs()
    if (nowMonoMs - this.#logCheckedAtMonoMs >= LOG_CHECK_INTERVAL_MS) {
      this.#logCheckedAtMonoMs = nowMonoMs
      if (this.#connection?.files.isLogDeleted()) this.discard()
    }

    if (this.#connection !== undefined && nowMonoMs - this.#fileCheckedAtMonoMs >= FILE_CHECK_INTERVAL_MS) {
      this.#fileCheckedAtMonoMs = nowMonoMs
      if (this.#connection.files.isFileReplaced()) this.discard()
      else this.#connection.checkpointIfDue()
    }

    if (this.#connection === undefined) {
      this.#connection = this.#open()
      this.#fileCheckedAtMonoMs = nowMonoMs
    }
    return this.#connection
  }

  use<Value>(read: (connection: FileConnection) => Value): Value {
    try {
      return read(this.get())
    } catch (error) {
      this.discard()
      throw error
    }
  }

  discard(): void {
    this.#connection?.close()
    this.#connection = undefined
    connectedManagers.delete(this.#weakRef)
  }

  #open(): FileConnection {
    const inode = readInode(this.#options.path)
    // Another store on this file may be idle, and so not have noticed that the log was deleted.
    for (const weakRef of connectedManagers) {
      const other = weakRef.deref()
      if (other === undefined) connectedManagers.delete(weakRef)
      else if (other.#connection?.files.inode === inode && other.#connection.files.isLogDeleted()) other.discard()
    }
    checkDeletedLogIsClosed(inode, this.#options)

    const connection = new FileConnection(this.#options)
    connectedManagers.add(this.#weakRef)
    return connection
  }
}
