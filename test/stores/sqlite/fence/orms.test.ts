// Fences and records in the transactions of ORMs on SQLite. Most of them use better-sqlite3 of clients/node_modules.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { sqliteFence, sqliteStore, sqliteTransactionRecords } from '../../../../src/stores/sqlite/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { loadOrms, ORMS } from '../../shared/sql/opened-orm.js'
import { defineOrmTests } from '../../shared/sql/orm-cases.js'

const folder = mkdtempSync(join(tmpdir(), 'holdfast-orms-'))
const path = join(folder, 'shop.db')
afterAll(() => rmSync(folder, { recursive: true, force: true }))

function sql(text: string, ...values: string[]): unknown[] {
  const db = new DatabaseSync(path)
  try {
    return db.prepare(text).all(...values)
  } finally {
    db.close()
  }
}
const has = (id: string) => sql('SELECT 1 FROM notes WHERE id = ?', id).length > 0
const createNotes = () => sql('CREATE TABLE notes (id TEXT PRIMARY KEY)')
createNotes()

defineOrmTests(ORMS, {
  ormOptions: () => ({ engine: 'sqlite', url: path }),
  createFence: (table) => sqliteFence({ table }),
  createRecords: (table) => sqliteTransactionRecords({ table }),
  createStore: sqliteStore,
  hasNote: async (id) => has(id),
})

describe.each([
  ['Drizzle', 'synchronousDrizzle'],
  ['Drizzle 1', 'synchronousDrizzle1'],
] as const)('%s on a synchronous driver', (_, opener) => {
  beforeAll(() => {
    rmSync(path)
    createNotes()
  })

  async function open() {
    const orm = await (await loadOrms())[opener](path)
    onTestFinished(() => void orm.close())
    return orm
  }

  it('admit throws without a promise, so that a stale token rolls the transaction back', async () => {
    const orm = await open()
    const fence = sqliteFence()
    const writeUnder = (token: number, id: string) =>
      orm.transaction((tx, write) => {
        write(id)
        fence.admit(tx, { key: 'prices', claim: 'a', holder: 'a', token })
      })
    expect(() => writeUnder(2, 'early')).toThrow('fence.install(')
    fence.install(orm.db)
    writeUnder(2, 'newest')
    expect(() => writeUnder(1, 'stale')).toThrow(StaleTokenError)
    expect(['early', 'newest', 'stale'].map(has)).toEqual([false, true, false])
    writeUnder(1e15, 'long ago')
    expect(fence.prune(orm.db, { olderThanMs: 0 })).toBe(1)
    for (const outside of [orm.db, orm.transaction((tx) => tx)]) {
      expect(() => fence.admit(outside, { key: 'prices', claim: 'a', holder: 'a', token: 3 })).toThrow(
        'open transaction of Drizzle',
      )
    }
  })

  it('onceInTransaction returns without a promise, prunes old records, and warns of a dropped table', async () => {
    const orm = await open()
    const printed = captureWarnings()
    const clock = new VirtualClock()
    const records = sqliteTransactionRecords({ clock })
    let runs = 0
    const run = (key: string): number =>
      orm.transaction((tx) =>
        onceInTransaction(tx, records, { key, fingerprint: 'f', retentionMs: 60_000 }, () => ++runs),
      )
    expect([run('a'), run('a')]).toEqual([1, 1])
    await clock.advance(120_000)
    run('b')
    expect(sql('SELECT key FROM holdfast_record')).toEqual([{ key: 'b' }])
    expect(printed).toEqual([])
    sql('DROP TABLE holdfast_record')
    expect(run('b')).toBe(3)
    expect(printed).toEqual([expect.stringContaining('HOLDFAST_TABLES_REPAIRED')])
  })
})
