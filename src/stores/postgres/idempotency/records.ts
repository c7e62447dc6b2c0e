// Idempotency records in Postgres, for `once` through the application's pool and for `onceInTransaction` in its
// transaction. The server's clock decides. No state is kept in a session, so that any proxy works.

import { type Clock, systemClock } from '../../../core/clock.js'
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { KEY_BYTES_MAX } from '../../../core/keys.js'
import { checkOptions } from '../../../core/options.js'
import type {
  BeginRequest,
  Begun,
  End,
  Records,
  RecordsCapabilities,
  StoredEnd,
  TransactionRecords,
} from '../../../idempotency/contract.js'
import * as protocol from '../../../idempotency/protocol.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { recordsClosedError } from '../../shared/common.js'
import { newCall } from '../../shared/sql/cache-buster.js'
import { outsideTransaction, type PostgresTransaction, rowsOf } from '../driver/application.js'
import { type Cells, cellsOf, driverOf, type PostgresClient, type Statement } from '../driver/client.js'
import { namesOf } from '../driver/names.js'
import { Server } from '../driver/server.js'
import { type PostgresRecordsNames, RECORDS_OPTIONS, recordsSql } from './sql.js'

/** The options of `postgresRecords`. */
export interface PostgresRecordsOptions extends PostgresRecordsNames {
  /**
   * Whether a missing table is created at the first use. Default true. With false, run the SQL of
   * `postgresRecordsSchema`.
   */
  readonly migrate?: boolean
  /** Whether named prepared statements are used. Default true. Turned off by itself behind a proxy without support. */
  readonly prepare?: boolean
  /** For timeouts. Default: the system clock. */
  readonly clock?: Clock
}

/** Idempotency records in Postgres. */
export interface PostgresRecords extends Records, TransactionRecords<PostgresTransaction> {
  /** Creates the table if it does not exist. The first use does so too, unless `migrate` is false. */
  install(): Promise<void>
}

/** What idempotency records in Postgres support. They survive a failover if the standby is synchronous. */
export const postgresRecordsCapabilities: RecordsCapabilities = {
  clock: 'server',
  survives: ['client restart', 'store restart', 'power loss'],
  keyBytesMax: KEY_BYTES_MAX,
}

/** How often a claim is repeated when other clients change the record at the same time. */
const ATTEMPTS_MAX = 20

/** After each RUNS_PER_PRUNE runs, expired records are deleted from the next PAGES_PER_PRUNE pages of the table. */
const RUNS_PER_PRUNE = 500
const PAGES_PER_PRUNE = 256

/**
 * Idempotency records for `once` and `onceInTransaction`, through the application's own pool (of pg or postgres.js).
 * For `onceInTransaction` the records have to be in the database that the transaction writes to.
 *
 * Throws InvalidArgumentError for invalid names, and unless the client is a supported pool.
 *
 * @example
 * ```ts
 * import { Pool } from 'pg'
 * const pool = new Pool()
 * const records = postgresRecords(pool)
 * const options = { key: 'order-1', fingerprint: fingerprintOf({ amount: 100 }) }
 * const receipt = await once(records, options, () => charge(100))
 * ```
 */
export function postgresRecords(client: PostgresClient, options: PostgresRecordsOptions = {}): PostgresRecords {
  checkOptions(options, RECORDS_OPTIONS)
  const { clock = systemClock, migrate = true, prepare = true } = options
  const sql = recordsSql(options)
  const schema = `${sql.schema.join(';\n')};`
  const server = new Server({
    driver: driverOf(client, clock),
    names: namesOf(),
    migrate,
    prepare,
    schema,
    close: sql.close,
    clock,
  })
  let closed = false
  let runs = 0
  let page = 0

  async function run(label: string, statement: Statement, call?: CallOptions): Promise<readonly Cells[]> {
    if (closed) throw recordsClosedError()
    return await server.run(label, statement, call?.timeoutMs, true)
  }

  async function finish(run: Run, key: string, claim: string, end: End, retentionMs: number) {
    const ended = 'text' in end
    const values = ended
      ? [key, claim, retentionMs, STATE_OF[end.is], end.text]
      : [key, claim, retentionMs, end.is === 'forgotten']
    if ((await run('a record', { text: ended ? sql.done : sql.leave, values })).length > 0) return 'recorded'
    const [row] = await run('a read of a record', { text: sql.look, values: [key] })
    const { record, nowMs } = recordIn(row?.[0])
    return protocol.finish(record, claim, end, retentionMs, nowMs).answer
  }

  async function begin(run: Run, text: string, request: BeginRequest): Promise<Begun | 'outside'> {
    const { key, claim, fingerprint, holder, ttlMs, retentionMs, takeOver } = request
    const values = [key, claim, fingerprint, holder, ttlMs, retentionMs, takeOver]
    for (let attempt = 1; ; attempt++) {
      const [[found, inside = 1] = []] = await run('a claim', { text, values })
      if (Number(inside) === 0) return 'outside'
      const begun = readBegun(found, request)
      if (begun !== undefined) return begun
      if (attempt > ATTEMPTS_MAX) {
        throw new StoreError('other clients kept changing the record of this key: try again', { outcome: 'none' })
      }
    }
  }

  /**
   * Prepares `sql.beginInside`. Creates a missing table first, since an error would abort the application's
   * transaction.
   */
  async function mark(tx: PostgresTransaction, claim: string): Promise<void> {
    const [row] = await within(tx)('a check for the table of records', { text: sql.mark, values: [claim] })
    if (Number(row?.[0]) === 1) return
    if (!migrate) {
      throw new StoreError('the table of records is missing: run the SQL of postgresRecordsSchema()', {
        outcome: 'none',
        permanent: true,
      })
    }
    for (const text of sql.schema) await rowsOf(tx, text, [])
  }

  async function prunePages(pages: number, call?: CallOptions): Promise<number> {
    const values = [`(${page},0)`, `(${page + pages},0)`]
    const [row] = await run('a pruning', { text: sql.prune, values }, call)
    page = page + pages >= Number(row?.[1]) ? 0 : page + pages
    return Number(row?.[0])
  }

  return {
    name: 'postgres',
    contract: 1,
    capabilities: postgresRecordsCapabilities,
    install: () => server.install(),

    async begin(request, call) {
      if (++runs % RUNS_PER_PRUNE === 0) prunePages(PAGES_PER_PRUNE).catch(() => {}) // the next pruning tries again
      const begun = await begin((label, statement) => run(label, statement, call), sql.begin, request)
      server.closeTablesOnce()
      return begun as Begun
    },

    async extend({ key, claim }, ttlMs, retentionMs, call) {
      const values = [key, claim, ttlMs, retentionMs]
      return (await run('a renewal', { text: sql.extend, values }, call)).length > 0 ? 'extended' : 'lost'
    },

    finish: ({ key, claim }, end, retentionMs, call) =>
      finish((label, statement) => run(label, statement, call), key, claim, end, retentionMs),

    async withdraw({ key, claim }, call) {
      await run('a withdrawal', { text: sql.withdraw, values: [key, claim] }, call)
    },

    async inspect(key, call) {
      const [row] = await run('an inspection', { text: sql.look, values: [key] }, call)
      const { record, nowMs } = recordIn(row?.[0])
      return protocol.view(key, record, nowMs)
    },

    async prune(call) {
      page = 0
      let forgotten = 0
      do forgotten += await prunePages(PAGES_PER_PRUNE * 16, call)
      while (page > 0)
      return forgotten
    },

    async close() {
      closed = true
    },

    inTransaction: {
      async begin(tx, request) {
        const inside = within(tx)
        await mark(tx, request.claim)
        const begun = await begin(inside, sql.beginInside, request)
        if (begun === 'outside') throw outsideTransaction('tx', tx)
        return begun
      },
      finish: (tx, { key, claim }, end, retentionMs) => finish(within(tx), key, claim, end, retentionMs),
    },
  }
}

type Run = (label: string, statement: Statement) => Promise<readonly Cells[]>

/**
 * Runs statements in the application's transaction. Errors of the client library pass through, since the application
 * decides on a retry.
 */
const within =
  (tx: PostgresTransaction): Run =>
  async (_label, { text, values }) =>
    (await rowsOf(tx, text, newCall(values as (string | number | boolean)[]))).map((row) => cellsOf(row as object))

const STATES = ['free', 'running', 'done', 'done'] as const
const STATE_OF = { returned: 2, threw: 3 } as const

type Found = Readonly<Record<string, unknown>>

/** Reads the JSON of a row. A value that is not text means that the key has no record. */
function recordIn(found: unknown): { record: protocol.RecordState | undefined; nowMs: number } {
  if (typeof found !== 'string') return { record: undefined, nowMs: 0 }
  return recordOf(JSON.parse(found) as Found)
}

function recordOf(row: Found): { record: protocol.RecordState; nowMs: number } {
  const state = Number(row.state)
  const end: StoredEnd | null =
    state < 2 ? null : { is: state === 3 ? 'threw' : 'returned', text: String(row.end_text) }
  const record: protocol.RecordState = {
    state: STATES[state] ?? 'free',
    fingerprint: String(row.fingerprint),
    claim: String(row.claim),
    holder: String(row.holder),
    token: exact(row.token),
    attempt: Number(row.attempt),
    afterUnknown: row.after_unknown === true,
    runEndsMs: Number(row.term_us) / 1000,
    keepMs: Number(row.keep_us) / 1000,
    end,
  }
  return { record, nowMs: Number(row.us) / 1000 }
}

/** Undefined if other clients changed the row after the statement had refused the claim: it has to be sent again. */
function readBegun(found: unknown, request: BeginRequest): Begun | undefined {
  if (typeof found !== 'string') return undefined
  const row = JSON.parse(found) as Found
  if (row.ran === true) {
    return {
      is: 'run',
      token: exact(row.token),
      attempt: Number(row.attempt),
      afterUnknown: row.after_unknown === true,
    }
  }
  const { record, nowMs } = recordOf(row)
  const { answer } = protocol.begin(record, request, nowMs, (previous) => previous + 1)
  if (answer.is === 'run') return undefined
  if (answer.is === 'running') return { ...answer, remainingMs: Math.ceil(answer.remainingMs) }
  return answer
}

function exact(token: unknown): number {
  const number = Number(token)
  if (Number.isSafeInteger(number)) return number
  throw new InvalidArgumentError('token', token, 'of a record must be at most 2^53 - 1')
}
