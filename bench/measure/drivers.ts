// The installed SQLite drivers: @photostructure/sqlite is a development dependency, better-sqlite3 is installed in
// test/clients, and node:sqlite comes with newer versions of Node.
import { createRequire } from 'node:module'
import type { SqliteDatabase, SqliteDatabaseClass } from 'holdfast/sqlite'
import type { Defer } from '../harness/benchmark.js'
import { scratchFile } from './scratch.js'

export interface Driver {
  readonly name: string
  readonly Database: SqliteDatabaseClass
}

const require = createRequire(import.meta.url)
const COMPILED = '../../test/clients/node_modules/better-sqlite3'

const ways: Record<string, () => SqliteDatabaseClass> = {
  '@photostructure/sqlite': () => require('@photostructure/sqlite').DatabaseSync,
  'better-sqlite3': () => require(COMPILED),
  'node:sqlite': () => require('node:sqlite').DatabaseSync,
}

/** A driver by its name; undefined where it is not installed, or was compiled for another Node. */
function driver(name: string): Driver | undefined {
  try {
    const Database = ways[name]?.()
    if (Database === undefined) return undefined
    new Database(':memory:').close()
    return { name, Database }
  } catch {
    return undefined
  }
}

/** All drivers that are there. */
export const drivers = (): Driver[] => Object.keys(ways).flatMap((name) => driver(name) ?? [])

/** A database in a new file, with `synchronous = NORMAL`. */
export function plainSqlite(Database: SqliteDatabaseClass, defer: Defer): SqliteDatabase {
  const db = new Database(scratchFile(defer))
  defer(() => db.close())
  db.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL')
  return db
}

/** Each slice must contain checkpoints of the write-ahead log, which come about ten times a second. */
export const SQLITE_SLICE_MS = 300
