// Opens Drizzle 1 on a database with the table `notes`. No transaction is cast, so compiling this file checks that
// Holdfast accepts their types.
import { sql } from 'drizzle-orm'
import { drizzle as drizzleSqlite } from 'drizzle-orm/better-sqlite3'
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2'
import { drizzle as drizzlePg } from 'drizzle-orm/node-postgres'
import { drizzle as drizzlePostgresJs } from 'drizzle-orm/postgres-js'
import { createPool } from 'mysql2/promise'
import type { OpenedOrm, OpenedSyncOrm, OrmOptions } from '../../stores/shared/sql/opened-orm.js'

const insert = (id: string) => sql`insert into notes (id) values (${id})`

export function open({ engine, url }: OrmOptions): OpenedOrm {
  const db = engine === 'postgres' ? drizzlePg(url) : drizzleMysql({ client: createPool(url) })
  return toOpenedOrm(db)
}

export const openOnPostgresJs = ({ url }: OrmOptions): OpenedOrm => toOpenedOrm(drizzlePostgresJs(url))

type Executor = OpenedOrm['db'] & { execute(query: ReturnType<typeof insert>): PromiseLike<unknown> }
type Database = Executor & {
  transaction<T>(work: (tx: Executor) => Promise<T>): Promise<T>
  readonly $client: { end(): unknown }
}

const toOpenedOrm = (db: Database): OpenedOrm => ({
  db,
  transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.execute(insert(id)))),
  close: () => db.$client.end(),
})

export function openSynchronously(path: string): OpenedSyncOrm {
  const db = drizzleSqlite(path)
  return {
    db,
    // The result is wrapped, because Drizzle's types reject one that could be a promise, as a generic result could.
    transaction: (work) => db.transaction((tx) => ({ result: work(tx, (id) => tx.run(insert(id))) })).result,
    close: () => db.$client.close(),
  }
}

/** The connection that `drizzle(tx)` uses. The types of Drizzle 1 reject this call, but JavaScript does not. */
export const clientOfDrizzleOn = (engine: OrmOptions['engine'], tx: never): unknown =>
  (engine === 'postgres' ? drizzlePg(tx) : drizzleMysql(tx)).$client
