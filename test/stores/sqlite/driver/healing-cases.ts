// Tables that a migration tool has dropped or emptied are repaired by the next call, and the loss is reported.
import assert from 'node:assert/strict'
import { once, onceInTransaction } from '../../../../src/idempotency/index.js'
import { sqliteFence, sqliteRecords, sqliteTransactionRecords } from '../../../../src/stores/sqlite/index.js'
import { makeAcquireRequest, makeGrant, SettableClock, type SqliteCase } from '../harness.js'

/** The messages of the repairs that are reported during `run`. Repeats are counted per clock, so each case has its own. */
async function repairsDuring(run: () => unknown): Promise<string[]> {
  const messages: string[] = []
  const listener = (warning: Error & { code?: string }) => {
    // The count of an earlier case's repeats is printed a minute later, during whichever case then runs.
    const isCount = /^\d+ more times? /.test(warning.message)
    if (warning.code === 'HOLDFAST_TABLES_REPAIRED' && !isCount) messages.push(warning.message)
  }
  await new Promise((resolve) => setImmediate(resolve)) // Lets the warnings of the previous case pass.
  process.on('warning', listener)
  try {
    await run()
    await new Promise((resolve) => setImmediate(resolve)) // Node emits warnings in the next tick.
  } finally {
    process.off('warning', listener)
  }
  return messages
}

function assertOneRepair(repairs: readonly string[], table: string): void {
  assert.equal(repairs.length, 1, repairs.join('\n'))
  assert.match(repairs[0] ?? '', new RegExp(`data was lost: .*${table}`))
}

const DAMAGES = [
  { sql: 'DROP TABLE holdfast_lease', table: 'holdfast_lease', renewal: 'lost' },
  { sql: 'DROP TABLE holdfast_file', table: 'holdfast_file', renewal: 'renewed' },
  { sql: 'DELETE FROM holdfast_file', table: 'holdfast_file', renewal: 'renewed' },
  { sql: 'DELETE FROM holdfast_file; DELETE FROM holdfast_lease', table: 'holdfast_file', renewal: 'lost' },
  {
    sql: 'DROP TABLE holdfast_file; DROP TABLE holdfast_lease; DROP TABLE IF EXISTS holdfast_meta',
    table: 'holdfast_lease, holdfast_file',
    renewal: 'lost',
  },
]

const PROCESSES = ['the same process', 'a new process']
const order = { key: 'order', fingerprint: 'f' }

const leaseCases = DAMAGES.flatMap(({ sql, table, renewal }) =>
  PROCESSES.map(
    (where): SqliteCase => ({
      name: `after "${sql}" ${where} repairs the file, reports it once, and grants a higher token`,
      async run({ createStore: open, connect: raw }) {
        const clock = new SettableClock()
        let store = open({ clock })
        const first = await store.acquire(makeAcquireRequest('k', 'a'))
        if (where === 'a new process') await store.close()
        raw().exec(sql)
        clock.shiftMs = 2
        const repairs = await repairsDuring(async () => {
          if (where === 'a new process') store = open({ clock })
          assert.equal((await store.renew([makeAcquireRequest('k', 'a')]))[0]?.is, renewal)
          await store.release(makeGrant('k', 'a'))
          const second = await store.acquire(makeAcquireRequest('k', 'b'))
          assert.ok(second.is === 'granted' && second.token > first.token)
        })
        assertOneRepair(repairs, table)
      },
    }),
  ),
)

const recordCases = PROCESSES.map(
  (where): SqliteCase => ({
    name: `after the table of the records is dropped ${where} creates it again and reports the loss once`,
    async run({ path, Database, connect: raw }) {
      const clock = new SettableClock()
      let records = sqliteRecords({ path, Database, clock })
      await once(records, order, () => 1)
      if (where === 'a new process') await records.close()
      raw().exec('DROP TABLE holdfast_record')
      const repairs = await repairsDuring(async () => {
        if (where === 'a new process') records = sqliteRecords({ path, Database, clock })
        assert.equal(await once(records, order, () => 2), 2)
        assert.equal(await once(records, order, () => 3), 2)
      }).finally(() => records.close())
      assertOneRepair(repairs, 'holdfast_record')
    },
  }),
)

export const healingCases: readonly SqliteCase[] = [
  ...leaseCases,
  ...recordCases,
  {
    name: 'an acquire, an inspection and a listing each succeed as the first call after a drop',
    async run({ createStore: open, connect: raw }) {
      const [store, db] = [open({ clock: new SettableClock() }), raw()]
      db.exec('DROP TABLE holdfast_lease')
      assert.equal(await store.inspect('k'), null)
      db.exec('DROP TABLE holdfast_lease')
      assert.equal((await store.acquire(makeAcquireRequest('k', 'a'))).is, 'granted')
      db.exec('DELETE FROM holdfast_file')
      const listed = []
      for await (const { key } of store.list()) listed.push(key)
      assert.deepEqual(listed, ['k'])
    },
  },
  {
    name: 'a first installation reports no repair, also after its transaction was rolled back',
    async run({ createStore: open, connect: raw, path, folder, Database }) {
      const repairs = await repairsDuring(async () => {
        const clock = new SettableClock()
        await open({ clock }).acquire(makeAcquireRequest('k', 'a'))
        const records = sqliteRecords({ path, Database, clock })
        await once(records, order, () => 1).finally(() => records.close())
        const db = raw(`${folder}/application.db`)
        const [fence, inTransaction] = [sqliteFence({ table: 'new_fence' }), sqliteTransactionRecords({ clock })]
        for (const end of ['ROLLBACK', 'COMMIT']) {
          db.exec('BEGIN')
          fence.admit(db, [makeGrant('k', 'a'), makeGrant('other', 'a')])
          onceInTransaction(db, inTransaction, order, () => 1)
          db.exec(end)
        }
      })
      assert.deepEqual(repairs, [])
    },
  },
  {
    name: "a dropped table of records in the application's database is created again, and the loss is reported",
    async run({ connect: raw }) {
      const [db, records] = [raw(), sqliteTransactionRecords({ clock: new SettableClock() })]
      db.exec('BEGIN')
      onceInTransaction(db, records, order, () => 1)
      db.exec('COMMIT; DROP TABLE holdfast_record; BEGIN')
      const repairs = await repairsDuring(() => onceInTransaction(db, records, order, () => 2))
      db.exec('COMMIT')
      assertOneRepair(repairs, 'holdfast_record')
    },
  },
  {
    name: 'a dropped table of a fence is created again, and the loss is reported',
    async run({ connect: raw, folder }) {
      const table = `fence_${folder.slice(-6)}` // A fence has no clock of its own, so its repeats are counted by name.
      const [db, fence] = [raw(), sqliteFence({ table })]
      fence.transaction(db, makeGrant('k', 'a', 5))
      db.exec(`DROP TABLE ${table}`)
      assertOneRepair(await repairsDuring(() => fence.transaction(db, makeGrant('k', 'b', 6))), table)
      assert.throws(() => fence.transaction(db, makeGrant('k', 'a', 5)), { name: 'StaleTokenError' })
    },
  },
]
