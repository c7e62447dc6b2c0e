// Finds the SQLite drivers that can be benchmarked here. @photostructure/sqlite is a development dependency,
// better-sqlite3 is installed in test/clients, and node:sqlite comes with newer versions of Node.
import { createRequire } from 'node:module'
import type { SqliteDatabase, SqliteDatabaseClass } from 'holdfast/sqlite'
import type { Defer } from '../harness/benchmark.js'
import { scratchFile } from './scratch.js'

export interface Driver {
  readonly name: string
  readonly Database: SqliteDatabaseClass
}

const require = createRequire(import.meta.url)
const BETTER_SQLITE3_PATH = '../../test/clients/node_modules/better-sqlite3'

const driverLoaders: Record<string, () => SqliteDatabaseClass> = {
  '@photostructure/sqlite': () => require('@photostructure/sqlite').DatabaseSync,
  'better-sqlite3': () => require(BETTER_SQLITE3_PATH),
  'node:sqlite': () => require('node:sqlite').DatabaseSync,
}

/** Returns undefined if the driver is not installed, or was compiled for another version of Node. */
function loadDriver(name: string): Driver | undefined {
  try {
    const Database = driverLoaders[name]?.()
    if (Database === undefined) return undefined
    new Database(':memory:').close()
    return { name, Database }
  } catch {
    return undefined
  }
}

/** Returns the drivers that load successfully. */
export const installedDrivers = (): Driver[] => Object.keys(driverLoaders).flatMap((name) => loadDriver(name) ?? [])

/** Opens a database in a new file, with `synchronous = NORMAL`. */
export function openPlainSqlite(Database: SqliteDatabaseClass, defer: Defer): SqliteDatabase {
  const db = new Database(scratchFile(defer))
  defer(() => db.close())
  db.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL')
  return db
}

/** Long enough for each slice to include WAL checkpoints, which happen about ten times a second. */
export const SQLITE_SLICE_MS = 300
