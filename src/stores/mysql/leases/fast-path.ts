// Acquires and releases without a procedure, as one UPDATE for up to 64 keys: 1.7 times as many uncontended pairs as
// with procedures. It is tried for keys that this process has released itself while no client was waiting, since their
// row exists and is probably free. The WHERE admits only the common case, and whatever the statement leaves unchanged
// goes to the procedure.
//
// The UPDATE must not wait for a row lock, since its clock is read when it starts. Only MariaDB can set that for one
// statement. And the session has to commit by itself (autocommit), which the server's answer tells.
import type { Clock } from '../../../core/clock.js'
import type { AcquireRequest, CallOptions } from '../../../protocol/contract.js'
import { Batcher } from '../../shared/batcher.js'
import { errnoOf } from '../driver/failure.js'
import type { Names } from '../driver/names.js'
import { DEFAULT_TIMEOUT_MS, type Server, type Value } from '../driver/server.js'
import { bytesOf } from './encoding.js'
import { NOW } from './one-key-sql.js'

/** Whether an operation was applied. A number: it was, and for an acquire this is the token. */
export type Applied = number | 'no' | 'unknown'

const NO_WAIT = 'SET STATEMENT innodb_lock_wait_timeout = 0 FOR'

/** Flags of the server's answer. */
const IN_TRANSACTION = 1
const AUTOCOMMIT = 2

/**
 * There is a statement for each of these numbers of keys. A batch of another size repeats its last key. With one for
 * each size the server would soon reach its limit of prepared statements, which counts each connection.
 */
const SIZES = [1, 4, 16, 64]

/** While one statement is being committed, the next is executed. */
const STATEMENTS = 3

const RELEASED_KEYS_MAX = 10_000
const VERSION_TIMEOUT_MS = 5_000

/**
 * Errors after which the procedure is called: a locked row, a conflict, missing tables, too many prepared statements,
 * or a session that is read-only.
 */
const FOR_PROCEDURE = new Set([1205, 1213, 1020, 1146, 1461, 1792])

interface Header {
  readonly affectedRows: number
  readonly insertId: number | string
  readonly serverStatus: number
}

interface Claimed {
  readonly key: string
  readonly claim: string
}

export class FastPath {
  readonly #server: Server
  readonly #acquires: Batcher<AcquireRequest, Applied>
  readonly #releases: Batcher<Claimed, Applied>
  /** Keys that this process has released while no client was waiting. */
  readonly #released = new Set<string>()
  #isSupported: boolean | undefined

  constructor(server: Server, names: Names, clock: Clock) {
    this.#server = server
    const texts = textsOf(names.leases)
    const common = {
      keyOf: ({ key }: Claimed) => key,
      blamesOne: () => false,
      clock,
      statements: STATEMENTS,
      batchMax: SIZES.at(-1) ?? 1,
    }
    this.#acquires = new Batcher<AcquireRequest, Applied>({
      ...common,
      send: (requests, timeoutMs) => this.#acquire(requests, texts.acquires, timeoutMs),
    })
    this.#releases = new Batcher<Claimed, Applied>({
      ...common,
      send: (claims, timeoutMs) => {
        const { text, filled } = statementFor(texts.releases, claims)
        const values: Value[] = []
        for (const { key, claim } of filled) values.push(bytesOf(key), bytesOf(claim))
        return this.#run('a release', text, values, timeoutMs, (header) => this.#applied(claims, header, 1))
      },
    })
  }

  canAcquire({ key, replaces, tokenFloor, meta = null }: AcquireRequest): boolean {
    return this.canRelease(key) && replaces === undefined && tokenFloor === undefined && meta === null
  }

  canRelease(key: string): boolean {
    return this.#released.has(key) && this.#checkSupport()
  }

  acquire(request: AcquireRequest, call: CallOptions | undefined): Promise<Applied> {
    return this.#acquires.run(request, call)
  }

  release(claimed: Claimed, call: CallOptions | undefined): Promise<Applied> {
    return this.#releases.run(claimed, call)
  }

  /** A procedure has released the key, and no client waits for it. */
  released(key: string): void {
    if (this.#released.size >= RELEASED_KEYS_MAX)
      for (const oldest of this.#released) if (this.#released.delete(oldest)) break
    this.#released.add(key)
    this.#checkSupport()
  }

  /** One statement sets one ttl and one holder, so requests with others than the first go to the procedure. */
  #acquire(
    requests: readonly AcquireRequest[],
    texts: readonly string[],
    timeoutMs: number | undefined,
  ): Promise<Applied[]> {
    const { ttlMs = 0, holder = '' } = requests[0] ?? {}
    const same =
      requests.length === 1
        ? requests
        : requests.filter((request) => request.ttlMs === ttlMs && request.holder === holder)
    const { text, filled } = statementFor(texts, same)
    const keys: Value[] = []
    const claims: Value[] = []
    for (const { key, claim } of filled) {
      keys.push(bytesOf(key))
      claims.push(bytesOf(claim))
    }
    const values: Value[] = filled.length === 1 ? [] : [...keys]
    values.push(...claims, bytesOf(holder), ttlMs, ttlMs, ...keys, ...claims)
    return this.#run('an acquire', text, values, timeoutMs, (header) => {
      const applied = this.#applied(same, header, Number(header?.insertId))
      if (same.length === requests.length) return applied
      let next = 0
      return requests.map((request) => (request === same[next] ? (applied[next++] ?? 'no') : 'no'))
    })
  }

  /** The answer tells only how many rows were changed: if some were, but not all, it is unknown which. */
  #applied(ops: readonly Claimed[], header: Header | undefined, result: number): Applied[] {
    const count = header?.affectedRows ?? 0
    if (count === ops.length) return ops.map(() => result)
    for (const { key } of ops) this.#released.delete(key)
    return ops.map(() => (count === 0 ? 'no' : 'unknown'))
  }

  /** False until the server's version is known. */
  #checkSupport(): boolean {
    if (this.#isSupported === undefined) {
      this.#isSupported = false
      this.#server.version(VERSION_TIMEOUT_MS).then(
        (version) => {
          this.#isSupported = /mariadb/i.test(version)
        },
        () => {
          this.#isSupported = undefined
        },
      )
    }
    return this.#isSupported
  }

  /** `read` gets no header if nothing was applied and the procedure has to be called. */
  #run(
    label: string,
    sql: string,
    values: Value[],
    timeoutMs = DEFAULT_TIMEOUT_MS,
    read: (header: Header | undefined) => Applied[],
  ): Promise<Applied[]> {
    let isCommitted = false
    const isReusable = (answer: unknown) => {
      const { serverStatus } = answer as Header
      isCommitted = (serverStatus & (IN_TRANSACTION | AUTOCOMMIT)) === AUTOCOMMIT
      // The change is part of an open transaction: destroying the connection rolls it back.
      if (!isCommitted) this.#isSupported = false
      return isCommitted
    }
    return this.#server.change(label, timeoutMs, sql, values, isReusable).then(
      (answer) => read(isCommitted ? (answer as Header) : undefined),
      (error: unknown) => {
        const errno = errnoOf(error)
        if (errno !== undefined && FOR_PROCEDURE.has(errno)) return read(undefined)
        throw error
      },
    )
  }
}

/** The smallest statement that has room for all operations, which are filled up by repeating the last one. */
function statementFor<T>(texts: readonly string[], ops: readonly T[]): { text: string; filled: readonly T[] } {
  if (ops.length === 1) return { text: texts[0] ?? '', filled: ops }
  const i = SIZES.findIndex((size) => size >= ops.length)
  const filled = [...ops]
  while (filled.length < (SIZES[i] ?? 0)) filled.push(ops.at(-1) as T)
  return { text: texts[i] ?? '', filled }
}

/**
 * The statements for each of SIZES. Without FORCE INDEX the server may scan a small table, or use the other index, and
 * lock rows of other keys. No value refers to a column that is set before it: whether that would give the old or the
 * new value depends on the sql_mode (SIMULTANEOUS_ASSIGNMENT).
 */
function textsOf(table: string): { acquires: string[]; releases: string[] } {
  const update = `${NO_WAIT} UPDATE ${table} FORCE INDEX (PRIMARY) SET`
  const acquire = (claim: string, keys: string, notEnded: string) =>
    oneLine(`${update} token = LAST_INSERT_ID(${NOW}), claim = ${claim}, holder = ?, ttl_ms = ?, granted_us = ${NOW},
      expires_us = ${NOW} + ? * 1000, revoked = 0, changes = changes + 1, meta = NULL
      WHERE ${keys} AND token < ${NOW} AND expires_us <= ${NOW} AND ${notEnded} AND more = 0`)
  const release = (claims: string) =>
    oneLine(`${update} last_ended = claim, expires_us = ${NOW}, revoked = 0, claim = ''
      WHERE ${claims} AND expires_us > ${NOW} AND more = 0`)
  const many = (size: number, mark = '?') => new Array(size).fill(mark).join(', ')
  return {
    acquires: SIZES.map((size) =>
      size === 1
        ? acquire('?', 'lease_key = ?', 'last_ended <> ?')
        : acquire(
            `ELT(FIELD(lease_key, ${many(size)}), ${many(size)})`,
            `lease_key IN (${many(size)})`,
            `last_ended NOT IN (${many(size)})`,
          ),
    ),
    releases: SIZES.map((size) =>
      release(size === 1 ? 'lease_key = ? AND claim = ?' : `(lease_key, claim) IN (${many(size, '(?, ?)')})`),
    ),
  }
}

/** mysql2 finds a prepared statement by its text, at a cost that grows with the length. */
const oneLine = (sql: string) => sql.replaceAll(/\s+/g, ' ')
