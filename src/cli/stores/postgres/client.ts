// A common interface for pg and postgres.js, whichever is installed.
import type { PostgresClient, PostgresTransaction } from '../../../stores/postgres/index.js'
import { importClient } from '../../clients.js'
import type { SqlTarget } from '../sql-url.js'
import { CONNECT_MS } from '../unreachable.js'

export type Row = Readonly<Record<string, unknown>>
type Query = (text: string, values?: string[]) => Promise<readonly Row[]>

/** A pool of connections. */
export interface PostgresPool {
  /** The driver's own object, for `postgresStore`. */
  readonly client: PostgresClient
  readonly query: Query
  /** Commits when `work` returns, and rolls back when it throws. `tx` is the driver's own object, for a fence. */
  transaction<T>(work: (tx: PostgresTransaction, query: Query) => Promise<T>): Promise<T>
  end(): void
}

const POOL_SIZE = 5

export async function openPostgres(target: SqlTarget): Promise<PostgresPool> {
  const found = await importClient('a postgres: URL', ['pg', 'postgres'])
  const options = { ...target, max: POOL_SIZE }
  if (found.name === 'pg')
    return byPg(new found.module.default.Pool({ ...options, connectionTimeoutMillis: CONNECT_MS }))
  return byPostgresJs(found.module.default({ ...options, connect_timeout: CONNECT_MS / 1_000, onnotice() {} }))
}

function byPg(pool: import('pg').Pool): PostgresPool {
  pool.on('error', () => {}) // an idle connection that broke: the pool has dropped it
  return {
    client: pool,
    query: async (text, values) => (await pool.query(text, values)).rows,
    async transaction(work) {
      const client = await pool.connect()
      try {
        await client.query('begin')
        const result = await work(client, async (text, values) => (await client.query(text, values)).rows)
        await client.query('commit')
        return result
      } catch (error) {
        await client.query('rollback')
        throw error
      } finally {
        client.release()
      }
    },
    end: () => void pool.end().catch(() => {}),
  }
}

function byPostgresJs(sql: import('postgres').Sql): PostgresPool {
  return {
    client: sql,
    query: (text, values) => sql.unsafe(text, values),
    transaction: (work) => sql.begin((tx) => work(tx, (text, values) => tx.unsafe(text, values))) as Promise<never>,
    end: () => void sql.end({ timeout: 0 }).catch(() => {}),
  }
}
