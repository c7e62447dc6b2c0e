// Idempotency records in MySQL and MariaDB, for `once` through the application's pool and for `onceInTransaction` in
// its transaction. The server's clock decides.

import { type Clock, systemClock } from '../../../core/clock.js'
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { KEY_BYTES_MAX } from '../../../core/keys.js'
import { checkOptions } from '../../../core/options.js'
import { type Random, systemRandom } from '../../../core/random.js'
import type {
  BeginRequest,
  Begun,
  End,
  Records,
  RecordsCapabilities,
  TransactionRecords,
} from '../../../idempotency/contract.js'
import * as protocol from '../../../idempotency/protocol.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { recordsClosedError } from '../../shared/common.js'
import { newCall } from '../../shared/sql/cache-buster.js'
import { checkPool, type MysqlPool, type MysqlStatement, PLAIN_ROWS } from '../driver/client.js'
import { errnoOf, isConflict, isMissing } from '../driver/failure.js'
import { namesOf } from '../driver/names.js'
import { checkVersion, type Row, Server, type Value } from '../driver/server.js'
import { bytesOf } from '../leases/encoding.js'
import {
  decodeRecord,
  isSame,
  type MysqlRecordsNames,
  RECORDS_OPTIONS,
  ROWS_PER_PRUNE,
  recordsSql,
  saveValues,
} from './sql.js'

/** The options of `mysqlRecords`. */
export interface MysqlRecordsOptions extends MysqlRecordsNames {
  /**
   * Whether a missing table is created at the first use. Default true. With false, run the SQL of `mysqlRecordsSchema`.
   */
  readonly migrate?: boolean
  /** For timeouts. Default: the system clock. */
  readonly clock?: Clock
  /** For jitter. Default: the platform's generator. */
  readonly random?: Random
}

/** A connection of `mysql2/promise` with an open transaction. Typed by the method that is called. */
export interface MysqlTransaction {
  query(statement: MysqlStatement): Promise<[unknown, ...unknown[]]>
}

/** Idempotency records in MySQL or MariaDB. */
export interface MysqlRecords extends Records, TransactionRecords<MysqlTransaction> {
  /**
   * Creates the table if it does not exist. The first use does so too, unless `migrate` is false or it is in a
   * transaction.
   */
  install(): Promise<void>
}

/** What idempotency records in MySQL support. */
export const mysqlRecordsCapabilities: RecordsCapabilities = {
  clock: 'server',
  survives: ['client restart', 'store restart', 'power loss'],
  keyBytesMax: KEY_BYTES_MAX,
}

const TIMEOUT_MS = 10_000
const SCHEMA_TIMEOUT_MS = 60_000
const ATTEMPTS_MAX = 20

/** The bit of `serverStatus` that is set while a transaction is open. */
const IN_TRANSACTION = 1

/**
 * Idempotency records for `once` and `onceInTransaction`, in MySQL 8.0 or MariaDB 10.6, or newer. For
 * `onceInTransaction` the records have to be on the server that the transaction writes to.
 *
 * Throws InvalidArgumentError for invalid names, and unless the client is a pool of `mysql2/promise`.
 *
 * @example
 * ```ts
 * import { createPool } from 'mysql2/promise'
 * const records = mysqlRecords(createPool({ uri: process.env.MYSQL_URL }))
 * const options = { key: 'order-1', fingerprint: fingerprintOf({ amount: 100 }) }
 * const receipt = await once(records, options, () => charge(100))
 * ```
 */
export function mysqlRecords(pool: MysqlPool, options: MysqlRecordsOptions = {}): MysqlRecords {
  checkOptions(options, RECORDS_OPTIONS)
  checkPool(pool)
  const { clock = systemClock, random = systemRandom, migrate = true } = options
  const sql = recordsSql(options)
  const server = new Server({ pool, names: namesOf(), migrate: false, clock, random })
  let closed = false
  let migrating: Promise<void> | undefined
  let runs = 0

  function install(): Promise<void> {
    migrating ??= makeTable().finally(() => {
      migrating = undefined
    })
    return migrating
  }

  async function makeTable(): Promise<void> {
    checkVersion(await server.version(SCHEMA_TIMEOUT_MS))
    for (const text of sql.schema) {
      await server
        .run('the creation of the table of records', SCHEMA_TIMEOUT_MS, (connection) => connection.query({ sql: text }))
        .catch((error) => {
          // 1044: the user has no right to create the database, but it may exist already.
          if (!(text.startsWith('CREATE DATABASE') && errnoOf(error) === 1044)) throw error
        })
    }
  }

  async function run(label: string, text: string, values: Value[], call?: CallOptions): Promise<unknown> {
    if (closed) throw recordsClosedError()
    const untilMonoMs = clock.monoMs() + (call?.timeoutMs ?? TIMEOUT_MS)
    let hasMigrated = !migrate
    for (let attempt = 0; ; attempt++) {
      try {
        const timeoutMs = Math.max(1, untilMonoMs - clock.monoMs())
        return await server.run(label, timeoutMs, async (connection) => {
          const [answer] = await connection.execute({ ...PLAIN_ROWS, sql: text, values })
          const { serverStatus = 0 } = answer as Header
          if ((serverStatus & IN_TRANSACTION) !== 0) await connection.query({ sql: 'COMMIT' }) // autocommit is off
          return answer
        })
      } catch (error) {
        if (isMissing(error) && !hasMigrated) {
          hasMigrated = true
          await install()
        } else if (!isConflict(error) || clock.monoMs() >= untilMonoMs) throw error
        else await server.pause(attempt)
      }
    }
  }

  /** Reads the row with `load`, lets the protocol decide, and writes the row if it has not changed meanwhile. */
  async function step<Answer>(
    run: Run,
    load: string,
    key: string,
    decide: (record: protocol.RecordState | undefined, nowMs: number) => protocol.RecordStep<Answer> | 'gone',
  ): Promise<Answer | 'gone'> {
    for (let attempt = 1; attempt <= ATTEMPTS_MAX; attempt++) {
      const [row] = (await run('a read of a record', load, newCall([bytesOf(key)]))) as Row[]
      const loaded = decodeRecord(row)
      const step = decide(loaded?.record, loaded?.nowMs ?? 0)
      if (step === 'gone') return 'gone'
      const { record, answer } = step
      if (loaded === undefined || record === undefined || isSame(loaded.record, record)) return answer
      const saved = (await run('a record', sql.save, saveValues(key, loaded.record, record))) as Header
      if (saved.affectedRows > 0) return answer
    }
    throw new StoreError('other clients kept changing the record of this key: try again', { outcome: 'none' })
  }

  const begin = (request: BeginRequest) => (record: protocol.RecordState | undefined, nowMs: number) =>
    record === undefined
      ? 'gone'
      : protocol.begin(record, request, nowMs, (previous) => Math.max(previous + 1, Math.floor(nowMs * 1000)))

  async function finish(run: Run, load: string, key: string, claim: string, end: End, retentionMs: number) {
    if ('text' in end) {
      const values = [END_STATE[end.is], bytesOf(end.text), retentionMs * 1000, bytesOf(key), bytesOf(claim)]
      if (((await run('a record', sql.done, values)) as Header).affectedRows > 0) return 'recorded'
    }
    const answer = await step(run, load, key, (record, nowMs) =>
      protocol.finish(record, claim, end, retentionMs, nowMs),
    )
    return answer === 'recorded' ? answer : 'lost'
  }

  const through =
    (call?: CallOptions): Run =>
    (label, text, values) =>
      run(label, text, values, call)

  return {
    name: 'mysql',
    contract: 1,
    capabilities: mysqlRecordsCapabilities,
    install,

    async begin(request, call) {
      if (++runs % ROWS_PER_PRUNE === 0) run('a pruning', sql.prune, []).catch(() => {}) // the next pruning tries again
      for (let attempt = 1; attempt <= ATTEMPTS_MAX; attempt++) {
        const inserted = (await run('a claim', sql.insert, insertValues(request), call)) as Header
        if (inserted.affectedRows > 0) {
          return { is: 'run', token: Number(inserted.insertId), attempt: 1, afterUnknown: false }
        }
        const begun = await step(through(call), sql.load, request.key, begin(request))
        if (begun !== 'gone') return rounded(begun)
      }
      throw new StoreError('other clients kept changing the record of this key: try again', { outcome: 'none' })
    },

    async extend({ key, claim }, ttlMs, retentionMs, call) {
      const answer = await step(through(call), sql.load, key, (record, nowMs) =>
        protocol.extend(record, claim, ttlMs, retentionMs, nowMs),
      )
      return answer === 'extended' ? answer : 'lost'
    },

    finish: ({ key, claim }, end, retentionMs, call) => finish(through(call), sql.load, key, claim, end, retentionMs),

    async withdraw({ key, claim }, call) {
      const row = [bytesOf(key), 0, NOTHING, bytesOf(claim), NOTHING, 0, 0, protocol.ENDED_RETENTION_MS * 1000]
      const inserted = (await run('a withdrawal', sql.insert, row, call)) as Header
      if (inserted.affectedRows > 0) return
      await step(through(call), sql.load, key, (record, nowMs) => ({
        record: protocol.withdraw(record, claim, nowMs),
        answer: undefined,
      }))
    },

    async inspect(key, call) {
      const [row] = (await run('an inspection', sql.load, newCall([bytesOf(key)]), call)) as Row[]
      const loaded = decodeRecord(row)
      return protocol.view(key, loaded?.record, loaded?.nowMs ?? 0)
    },

    async prune(call) {
      let forgotten = 0
      while (true) {
        const { affectedRows } = (await run('a pruning', sql.prune, [], call)) as Header
        if (affectedRows === 0) return forgotten
        forgotten += affectedRows
      }
    },

    async close() {
      closed = true
    },

    inTransaction: {
      async begin(tx, request) {
        const inside = await within(tx)
        await inside('a claim', sql.insertInside, insertValues(request))
        const mine = { ...request }
        const begun = await step<Begun>(inside, sql.loadInside, request.key, (record, nowMs) => {
          if (record?.claim !== mine.claim) return begin(mine)(record, nowMs)
          const { token, attempt, afterUnknown } = record
          return { record, answer: { is: 'run', token, attempt, afterUnknown } }
        })
        return begun === 'gone' ? { is: 'ended' } : rounded(begun)
      },
      finish: async (tx, { key, claim }, end, retentionMs) =>
        finish(await within(tx), sql.loadInside, key, claim, end, retentionMs),
    },
  }
}

const NOTHING = bytesOf('')

/** The values of `insert`. */
function insertValues({ key, fingerprint, claim, holder, ttlMs, retentionMs }: BeginRequest): Value[] {
  const texts = [fingerprint, claim, holder].map(bytesOf)
  return [bytesOf(key), 1, ...texts, 1, ttlMs * 1000, (ttlMs + retentionMs) * 1000]
}

type Run = (label: string, text: string, values: Value[]) => Promise<unknown>

interface Header {
  readonly affectedRows: number
  readonly insertId: number | string
  readonly serverStatus?: number
}

const END_STATE = { returned: 2, threw: 3 } as const

const rounded = (begun: Begun): Begun =>
  begun.is === 'running' ? { ...begun, remainingMs: Math.ceil(begun.remainingMs) } : begun

const EXPECTED =
  'must be a connection of mysql2/promise with an open transaction, so that the record and your writes are one step'

/**
 * Runs statements in the application's transaction. Errors of mysql2 pass through, since the application decides on a
 * retry.
 */
async function within(tx: MysqlTransaction): Promise<Run> {
  const methods = typeof tx === 'object' && tx !== null ? (tx as unknown as Record<string, unknown>) : {}
  const isPool = typeof methods.getConnection === 'function'
  if (typeof methods.query !== 'function' || isPool || typeof methods.promise === 'function') {
    throw new InvalidArgumentError('tx', tx, EXPECTED)
  }
  const [header] = await tx.query({ sql: 'DO 0' })
  const { serverStatus = IN_TRANSACTION } = header as Header
  if ((serverStatus & IN_TRANSACTION) === 0) throw new InvalidArgumentError('tx', tx, EXPECTED)
  return async (_label, text, values) => {
    try {
      return (await tx.query({ ...PLAIN_ROWS, sql: text, values }))[0]
    } catch (error) {
      if (errnoOf(error) !== 1146) throw error
      throw new StoreError(
        'the table of records is missing: run records.install() once, when the application starts (not in a transaction)',
        { outcome: 'none', permanent: true, cause: error },
      )
    }
  }
}
