// Fences and idempotency records inside the transactions of ORMs on SQLite. Most of the ORMs use better-sqlite3 from
// clients/node_modules.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { sqliteFence, sqliteStore, sqliteTransactionRecords } from '../../../../src/stores/sqlite/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { captureWarnings, hasNoEvent } from '../../../core/capture-warnings.js'
import { loadOrms, ORMS } from '../../shared/sql/opened-orm.js'
import { defineOrmTests } from '../../shared/sql/orm-cases.js'

const folder = mkdtempSync(join(tmpdir(), 'holdfast-orms-'))
const path = join(folder, 'shop.db')
afterAll(() => rmSync(folder, { recursive: true, force: true }))

/** Runs a statement on a separate connection, which sees only committed data. */
function query(sql: string, ...values: string[]): unknown[] {
  const db = new DatabaseSync(path)
  try {
    return db.prepare(sql).all(...values)
  } finally {
    db.close()
  }
}

const hasNote = (id: string) => query('SELECT 1 FROM notes WHERE id = ?', id).length > 0
const createNotesTable = () => query('CREATE TABLE notes (id TEXT PRIMARY KEY)')
createNotesTable()

defineOrmTests(ORMS, {
  ormOptions: () => ({ engine: 'sqlite', url: path }),
  createFence: (table) => sqliteFence({ table }),
  createRecords: (table) => sqliteTransactionRecords({ table }),
  createStore: sqliteStore,
  hasNote: async (id) => hasNote(id),
})

// The tests above use Prisma's libsql adapter without the guard, because that adapter rejects late statements itself.
it('admit and onceInTransaction require guardPrisma around any other adapter of Prisma', async () => {
  const fence = sqliteFence({ table: 'prisma_fence' })
  const grant = { key: 'prices', claim: 'a', holder: 'a', token: 1 }
  async function openPrisma(isUnguarded: boolean) {
    const orm = await (await loadOrms()).Prisma({ engine: 'sqlite', url: path, isUnguarded })
    onTestFinished(async () => void (await orm.close()))
    Object(orm.db)._engineConfig.adapter.adapterName = '@prisma/adapter-better-sqlite3'
    return orm
  }
  const unguarded = await openPrisma(true)
  const guarded = await openPrisma(false)
  await fence.install(unguarded.db)

  await expect(unguarded.transaction(async (tx) => fence.admit(tx, grant))).rejects.toThrow('guardPrisma(adapter)')
  await expect(
    unguarded.transaction(async (tx) =>
      onceInTransaction(tx, sqliteTransactionRecords(), { key: 'k', fingerprint: 'f' }, () => 1),
    ),
  ).rejects.toThrow('guardPrisma(adapter)')

  await guarded.transaction(async (tx) => fence.admit(tx, grant))
})

describe.each([
  ['Drizzle', 'synchronousDrizzle'],
  ['Drizzle 1', 'synchronousDrizzle1'],
] as const)('%s on a synchronous driver', (_, openerName) => {
  beforeAll(() => {
    rmSync(path)
    createNotesTable()
  })

  async function openOrm() {
    const orm = await (await loadOrms())[openerName](path)
    onTestFinished(() => void orm.close())
    return orm
  }

  it('admit throws synchronously, so that a stale token rolls the transaction back', async () => {
    const orm = await openOrm()
    const fence = sqliteFence()
    const writeWithToken = (token: number, id: string) =>
      orm.transaction((tx, write) => {
        write(id)
        fence.admit(tx, { key: 'prices', claim: 'a', holder: 'a', token })
      })

    // The fence does not create its table through an ORM.
    expect(() => writeWithToken(2, 'early')).toThrow('fence.install(')

    fence.install(orm.db)
    writeWithToken(2, 'newest')
    expect(() => writeWithToken(1, 'stale')).toThrow(StaleTokenError)
    expect(hasNote('early')).toBe(false)
    expect(hasNote('newest')).toBe(true)
    expect(hasNote('stale')).toBe(false)

    // prune is synchronous too. It reads a token as a time in microseconds, and 1e15 is in 2001.
    writeWithToken(1e15, 'long ago')
    expect(fence.prune(orm.db, { olderThanMs: 0 })).toBe(1)

    // Neither the database nor a finished transaction is accepted.
    for (const notInTransaction of [orm.db, orm.transaction((tx) => tx)]) {
      expect(() => fence.admit(notInTransaction, { key: 'prices', claim: 'a', holder: 'a', token: 3 })).toThrow(
        'open transaction of Drizzle',
      )
    }
  })

  it('onceInTransaction returns synchronously, prunes old records, and warns of a dropped table', async () => {
    const orm = await openOrm()
    const warnings = captureWarnings(hasNoEvent)
    const clock = new VirtualClock()
    const records = sqliteTransactionRecords({ clock })
    let runs = 0
    const runOnce = (key: string): number =>
      orm.transaction((tx) =>
        onceInTransaction(tx, records, { key, fingerprint: 'f', retentionMs: 60_000 }, () => ++runs),
      )

    expect(runOnce('a')).toBe(1)
    expect(runOnce('a')).toBe(1)

    // The record of `a` expires, and the next call deletes it.
    await clock.advance(120_000)
    runOnce('b')
    expect(query('SELECT key FROM holdfast_record')).toEqual([{ key: 'b' }])
    expect(warnings).toEqual([])

    query('DROP TABLE holdfast_record')
    expect(runOnce('b')).toBe(3)
    expect(warnings).toEqual([expect.stringContaining('HOLDFAST_TABLES_REPAIRED')])
  })
})
