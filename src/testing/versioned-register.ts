// An in-memory database of versioned records, for tests. The database has no clock, so a store that is built on it
// leaves expiry to the clients. A client treats a lease as expired once it has seen the record stay unchanged for a
// ttl.
//
// A write succeeds only if it names the record's current version. The database numbers all writes. When a write grants
// a lease, the number of that write becomes the lease's fencing token.
import { getOrInsert } from '../core/maps.js'
import type { RecordSnapshot, StoredRecord, VersionedBackend, WriteKind } from '../stores/shared/versioned/backend.js'

/** The database. Several stores can share it: each store calls `connect()`. */
export class VersionedRegister {
  readonly #records = new Map<string, RecordSnapshot>()
  readonly #watchers = new Map<string, Set<() => void>>()
  #writes = 0

  read(key: string): RecordSnapshot | null {
    return this.#records.get(key) ?? null
  }

  write(key: string, record: StoredRecord, over: RecordSnapshot | null, kind: WriteKind): RecordSnapshot | undefined {
    if (this.#records.get(key)?.version !== over?.version) return undefined
    const number = ++this.#writes
    const token = kind === 'grant' ? number : record.token
    const written = {
      record: { ...record, token },
      version: String(number),
      beat: `${record.claim} ${record.beats}`,
    }
    this.#records.set(key, written)
    for (const wake of this.#watchers.get(key) ?? []) wake()
    return written
  }

  keys(): string[] {
    return [...this.#records.keys()]
  }

  /** Calls `wake` after each write of the key, until the returned function is called. */
  onWrite(key: string, wake: () => void): () => void {
    const watchers = getOrInsert(this.#watchers, key, () => new Set()).add(wake)
    return () => watchers.delete(wake)
  }

  /** Returns a connection to this database. All connections see the same records. */
  connect(): VersionedBackend {
    return {
      read: async (key) => this.read(key),
      write: async (key, record, over, kind) => this.write(key, record, over, kind),
      list: async function* (this: VersionedRegister, prefix: string) {
        for (const key of this.keys()) {
          const read = this.read(key)
          if (key.startsWith(prefix) && read !== null) yield { key, read }
        }
      }.bind(this),
      watch: (key, signal) => this.#watch(key, signal),
      close: async () => {},
    }
  }

  async *#watch(key: string, signal: AbortSignal): AsyncGenerator<RecordSnapshot | null> {
    let pending = true
    let stir: (() => void) | undefined
    const wake = () => {
      pending = true
      stir?.()
    }
    const off = this.onWrite(key, wake)
    const end = () => stir?.()
    signal.addEventListener('abort', end)
    try {
      while (!signal.aborted) {
        if (pending) {
          pending = false
          yield this.read(key)
          continue
        }
        await new Promise<void>((resolve) => {
          stir = resolve
        })
      }
    } finally {
      signal.removeEventListener('abort', end)
      off()
    }
  }
}
