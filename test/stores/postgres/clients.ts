// Connects to Postgres with each supported client library, so that a test can run once for each of them.
import pg from 'pg'
import postgres3 from 'postgres'
import postgres from 'postgres4'
import type { PostgresClient, PostgresStoreOptions } from '../../../src/stores/postgres/index.js'

export interface ConnectedClient {
  readonly client: PostgresClient
  readonly options?: PostgresStoreOptions
  close(): Promise<unknown>
}

export interface ClientKind {
  readonly name: string
  /** `max` is the size of the connection pool. */
  open(url: string, max?: number): ConnectedClient
}

/** The pool ignores errors of idle connections, which would otherwise crash the test process. */
export const createPgPool = (url: string, options: pg.PoolConfig = {}): pg.Pool => {
  const pool = new pg.Pool({ connectionString: url, ...options })
  pool.on('error', () => {})
  return pool
}

export const clientKinds: readonly ClientKind[] = [
  {
    name: 'pg',
    open(url, max = 10) {
      const client = createPgPool(url, { max })
      return { client, close: () => client.end() }
    },
  },
  {
    name: 'postgres.js',
    open(url, max = 10) {
      const client = postgres(url, { max, onnotice: () => {} })
      return { client, close: () => client.end({ timeout: 1 }) }
    },
  },
]

/** Only fences and the `tx` of `onceInTransaction` accept this version. */
export const postgresJs3: ClientKind = {
  name: 'postgres.js 3',
  open(url, max = 10) {
    const client = postgres3(url, { max, onnotice: () => {} })
    return { client, close: () => client.end({ timeout: 1 }) }
  },
}

export function getClientKind(name: 'pg' | 'postgres.js'): ClientKind {
  const kind = clientKinds.find((candidate) => candidate.name === name)
  if (kind === undefined) throw new Error(`no client ${name}`)
  return kind
}
