// `sqlite:PATH`: a SQLite file on this machine.

import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { messageOf } from '../../../core/causes.js'
import type { LeaseStore } from '../../../index.js'
import { memoryStore } from '../../../stores/memory/index.js'
import { type SqliteDatabaseClass, type SqliteStore, sqliteStore } from '../../../stores/sqlite/index.js'
import { importClient } from '../../clients.js'
import { CliError, EXIT } from '../../exit.js'
import { printable } from '../../text.js'
import type { Open } from '../scheme.js'
import { sqliteRegisters } from './demo.js'
import { doctorOfSqlite } from './doctor.js'
import { defaultPath, sqlitePath } from './url.js'

export const open: Open = async (url, _openOther, { reads = false } = {}) => {
  const path = sqlitePath(url)
  const Database = await importSqlite()
  try {
    if (!existsSync(dirname(path)) && !(reads && path === defaultPath()))
      throw new Error('its folder does not exist; make it first')
    return {
      store: reads && isEmpty(path, Database) ? emptyStore(path, Database) : sqliteStore({ path, Database }),
      shown: `sqlite:${printable(path)}`,
      doctor: async () => doctorOfSqlite(path, isEmpty(path, Database), Database),
      registers: async ({ folder }) => sqliteRegisters(join(folder, 'application.db'), Database),
    }
  } catch (cause) {
    throw new CliError(EXIT.unavailable, `cannot open the store sqlite:${path}: ${messageOf(cause)}`, { cause })
  }
}

/** Prefers the driver that is built into Node from 22.13 on. */
async function importSqlite(): Promise<SqliteDatabaseClass> {
  const names = ['node:sqlite', '@photostructure/sqlite', 'better-sqlite3', 'libsql'] as const
  const { module } = await importClient('before Node 22.13 a sqlite: URL', names)
  return 'DatabaseSync' in module ? module.DatabaseSync : module.default
}

/**
 * Lets a read-only command treat a missing or empty file as an empty store, until another process creates the tables.
 */
function emptyStore(path: string, Database: SqliteDatabaseClass): LeaseStore {
  let store: SqliteStore | undefined
  const made = () => {
    if (store === undefined && !isEmpty(path, Database)) store = sqliteStore({ path, Database })
    return store
  }
  return {
    ...memoryStore(),
    inspect: async (...args) => (await made()?.inspect(...args)) ?? null,
    revoke: async (...args) => (await made()?.revoke(...args)) ?? null,
    async *list(options) {
      yield* made()?.list(options) ?? []
    },
    close: async () => store?.close(),
  }
}

/** Whether the file is missing or has no tables. `sqliteStore` would create them. */
function isEmpty(path: string, Database: SqliteDatabaseClass): boolean {
  if (!existsSync(path)) return true
  const database = new Database(path)
  try {
    return database.prepare('select 1 from sqlite_schema').get() === undefined
  } catch {
    return false // the store says what is wrong with it
  } finally {
    database.close()
  }
}
