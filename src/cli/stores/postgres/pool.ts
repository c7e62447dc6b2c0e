// The interface through which the command uses either Postgres client.
import type { PostgresClient, PostgresTransaction } from '../../../stores/postgres/index.js'

export type Row = Readonly<Record<string, unknown>>
type Query = (text: string, values?: string[]) => Promise<readonly Row[]>

export interface PostgresPool {
  /** The driver's own object, for `postgresStore`. */
  readonly client: PostgresClient
  readonly query: Query
  /** Makes the first connection. */
  ready(): Promise<unknown>
  /** Commits when `work` returns, and rolls back when it throws. `tx` is the driver's own object, for a fence. */
  transaction<T>(work: (tx: PostgresTransaction, query: Query) => Promise<T>): Promise<T>
  end(): void
}
