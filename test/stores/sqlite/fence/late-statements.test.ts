// Checks on each SQLite driver what happens to a statement that runs outside its fenced transaction. The scenarios are
// in shared/sql/callback-cases.ts. better-sqlite3 is loaded from clients/node_modules.
import { afterAll, beforeAll, describe } from 'vitest'
import { type SqliteDatabaseClass, sqliteFence } from '../../../../src/stores/sqlite/index.js'
import { defineCallbackTests } from '../../shared/sql/callback-cases.js'
import { makeUniqueGrant } from '../../shared/sql/lock-waits.js'
import { type DriverName, loadDriver } from '../drivers.js'

const drivers: DriverName[] = ['libsql', '@photostructure/sqlite', 'better-sqlite3']
if (process.versions.sqlite !== undefined) drivers.push('node:sqlite')

describe.each(drivers)('%s', (driverName) => {
  let db: InstanceType<SqliteDatabaseClass>
  beforeAll(async () => {
    db = new (await loadDriver(driverName))(':memory:')
    db.exec('create table notes (id text primary key)')
  })
  afterAll(() => void db.close())

  defineCallbackTests(
    'fence.transaction on SQLite',
    (work) => sqliteFence().transaction(db, makeUniqueGrant(), work),
    async (id) => db.prepare('select 1 from notes where id = ?').get(id) !== undefined,
  )
})
