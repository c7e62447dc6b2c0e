// Recognizes the kinds of ORM on SQLite. Most are asynchronous, but Drizzle on a synchronous driver is not.
import { detectOrm } from '../../shared/sql/orms.js'

/** Drizzle on a synchronous SQLite driver, or its transaction. Lists only enough properties to recognise it. */
export interface SynchronousDrizzle {
  readonly selectDistinct: unknown
  all(query: never): unknown[]
}

export const isAsynchronousOrm = (db: unknown): boolean =>
  // Private API of drizzle-orm: resultKind, to recognize a synchronous driver.
  detectOrm(db) !== undefined && (db as { resultKind?: string }).resultKind !== 'sync'
