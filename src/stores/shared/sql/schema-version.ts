// Chooses the version of the functions or procedures that an SQL store calls. Version 2 adds `limit`, and both versions
// work side by side on the same tables. A database of version 1 is used as it is until a request has a `limit` above 1.
// So an update of the library needs neither a migration nor new rights.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { spareMsOf, statementMsOf } from '../call-options.js'

/** The version that this library creates. It is part of the names of functions and procedures. */
export const VERSION = 2

export interface SchemaVersionOptions {
  readonly storeName: string
  readonly clock: Clock
  /** Whether the store may upgrade the database. */
  readonly migrate: boolean
  /** Reads the version of the database; undefined if it has no tables. */
  read(timeoutMs: number | undefined, spareMs?: number): Promise<number | undefined>
  upgrade(): Promise<void>
}

export class SchemaVersion {
  readonly #options: SchemaVersionOptions
  #inUse = VERSION
  /** Rules out a return to version 1, which would ignore the limit of a request. */
  #isPinned = false

  constructor(options: SchemaVersionOptions) {
    this.#options = options
  }

  /** Uses the current version from now on. */
  pin(): void {
    this.#isPinned = true
    this.#inUse = VERSION
  }

  /** Reads the version of the database. Returns true if further calls will use a version other than `sent`. */
  async differsFrom(sent: number, timeoutMs?: number): Promise<boolean> {
    const stored = await this.#options.read(timeoutMs)
    this.#inUse = stored === 1 && !this.#isPinned ? 1 : VERSION
    return this.#inUse !== sent
  }

  /**
   * Calls a routine of the version in use. If the call fails and `mayBeMissing` returns true, the database's version is
   * read. If that changes the version in use, the call is repeated.
   */
  send<T>(
    timeoutMs: number,
    mayBeMissing: (error: unknown) => boolean,
    send: (version: number) => Promise<T>,
  ): Promise<T> {
    const version = this.#inUse
    return send(version).catch(async (error: unknown) => {
      if (mayBeMissing(error) && (await this.differsFrom(version, timeoutMs))) return send(this.#inUse)
      throw error
    })
  }

  /**
   * Notices an upgrade by another process. Version 1 cannot see the holders of a key with a `limit`, so call this
   * before any operation that must see them.
   */
  async refresh(call?: CallOptions): Promise<void> {
    if (this.#inUse !== VERSION) await this.differsFrom(this.#inUse, call?.timeoutMs)
  }

  /** Sends a request that has a limit, after upgrading the database if necessary. */
  async withLimit<T>(call: CallOptions | undefined, send: (call: CallOptions | undefined) => Promise<T>): Promise<T> {
    if (this.#isPinned) return send(call)
    const { storeName, clock, migrate, read, upgrade } = this.#options
    const startMonoMs = clock.monoMs()
    if ((await read(statementMsOf(call), spareMsOf(call))) === 1) {
      const advice = `limit needs version ${VERSION} of the tables: run the SQL of ${storeName}Schema() as their owner`
      if (!migrate) throw new StoreError(advice, { outcome: 'none', permanent: true })
      await upgrade().catch((cause: StoreError) => {
        throw new StoreError(`${advice} (${cause.message})`, { outcome: 'none', permanent: cause.permanent, cause })
      })
    }
    this.pin()
    const spentMs = clock.monoMs() - startMonoMs
    // If the time spent above fits into `lateMs`, the extra time that the client waits for a late answer, the request
    // keeps its whole timeout.
    if (call?.timeoutMs === undefined || spentMs < (call.lateMs ?? 0)) return send(call)
    return send({ ...call, timeoutMs: call.timeoutMs - spentMs })
  }

  /**
   * Sends a renewal or release. Version 1 answers `taken` for a lease with a `limit`. So after that answer, the call is
   * repeated with version 2 if the database has been upgraded.
   */
  orUpgraded<T extends object>(call: CallOptions | undefined, send: () => Promise<T>): Promise<T> {
    if (this.#inUse === VERSION) return send()
    return send().then(async (outcome) => {
      const isTaken = 'reason' in outcome && outcome.reason === 'taken'
      return isTaken && (await this.differsFrom(1, call?.timeoutMs)) ? send() : outcome
    })
  }
}
