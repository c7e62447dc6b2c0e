// Expired rows are deleted in bounded passes, however short the life of each process.
import assert from 'node:assert/strict'
import { once, onceInTransaction } from '../../../../src/idempotency/index.js'
import { recordsSql } from '../../../../src/stores/sqlite/idempotency/sql.js'
import {
  type SqliteDatabase,
  type SqliteStore,
  sqliteRecords,
  sqliteTransactionRecords,
} from '../../../../src/stores/sqlite/index.js'
import { LIST_PAGE } from '../../../../src/stores/sqlite/leases/sql.js'
import { makeAcquireRequest, makeGrant, SettableClock, type SqliteCase } from '../harness.js'

const TWO_DAYS_MS = 172_800_000

const count = (db: SqliteDatabase, table: string, prefix: string): number =>
  (db.prepare(`SELECT count(*) AS n FROM ${table} WHERE key LIKE ?`).get(`${prefix}%`) as { n: number }).n

const keys = (prefix: string, length: number): string[] => Array.from({ length }, (_, i) => `${prefix}${i}`)

async function leaveFreeKeys(store: SqliteStore, length: number): Promise<void> {
  await Promise.all(keys('old-', length).map((key) => store.acquire(makeAcquireRequest(key, 'a'))))
  await Promise.all(keys('old-', length).map((key) => store.release(makeGrant(key, 'a'))))
}

/** Creates the table of the first release, which has no index, with 250 expired records. */
function leaveExpiredRecords(db: SqliteDatabase): void {
  db.exec(recordsSql('holdfast_record').createTable)
  db.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 250)
    INSERT INTO holdfast_record SELECT 'old-' || i, 2, 'f', 'c', 'h', i, 1, 0, 0, 1000, 1, '1' FROM n`)
}

function assertUsesIndex(db: SqliteDatabase): void {
  const plan = db.prepare(`EXPLAIN QUERY PLAN ${recordsSql('holdfast_record').selectExpired}`).all(0, 1)
  assert.match(JSON.stringify(plan), /SEARCH holdfast_record USING INDEX/)
}

export const pruningCases: readonly SqliteCase[] = [
  {
    name: 'a listing with a prefix reads only the range of that prefix',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      for (const key of ['a', 'job', 'job/', 'job/😀', 'job0', 'z']) await store.acquire(makeAcquireRequest(key, 'a'))
      const [db, values] = [raw(), ['', 'job/', '', 'job/', 0, 10]]
      assert.deepEqual(
        db
          .prepare(LIST_PAGE)
          .all(...values)
          .map((row) => (row as { key: string }).key),
        ['job/', 'job/😀'],
      )
      assert.match(
        JSON.stringify(db.prepare(`EXPLAIN QUERY PLAN ${LIST_PAGE}`).all(...values)),
        /\(key>\? AND key<\?\)/,
      )
    },
  },
  {
    name: 'prune() deletes all old keys of a table with several pages',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      await leaveFreeKeys(store, 1_300)
      assert.equal(await store.prune({ olderThanMs: 0 }), 1_300)
      assert.equal(count(raw(), 'holdfast_lease', ''), 0)
    },
  },
  {
    name: 'processes with one acquire each delete the old keys, also those that sort after many held keys',
    async run({ createStore: open, connect: raw }) {
      const clock = new SettableClock()
      const first = open({ clock })
      await Promise.all(
        keys('held-', 150).map((key) => first.acquire(makeAcquireRequest(key, 'a', { ttlMs: 2 * TWO_DAYS_MS }))),
      )
      await leaveFreeKeys(first, 250)
      await first.close()
      clock.shiftMs = TWO_DAYS_MS
      const db = raw()
      for (const key of keys('new-', 6)) {
        const before = count(db, 'holdfast_lease', 'old-')
        const store = open({ clock })
        await store.acquire(makeAcquireRequest(key, 'a'))
        await store.close()
        assert.ok(before - count(db, 'holdfast_lease', 'old-') <= 100)
      }
      assert.deepEqual(
        ['old-', 'held-', 'new-'].map((prefix) => count(db, 'holdfast_lease', prefix)),
        [0, 150, 6],
      )
    },
  },
  {
    name: 'processes with one call each delete expired records, 100 at a time and through an index',
    async run({ createStore: open, connect: raw, path, Database }) {
      await open().close()
      const db = raw()
      leaveExpiredRecords(db)
      const left = []
      for (const key of keys('new-', 3)) {
        const records = sqliteRecords({ path, Database })
        await once(records, { key, fingerprint: 'f' }, () => 1).finally(() => records.close())
        left.push(count(db, 'holdfast_record', 'old-'))
      }
      assert.deepEqual(left, [150, 50, 0])
      assert.equal(count(db, 'holdfast_record', 'new-'), 3)
      assertUsesIndex(db)
    },
  },
  {
    name: 'each onceInTransaction deletes expired records, 100 at a time and through an index',
    run({ connect: raw }) {
      const [db, records] = [raw(), sqliteTransactionRecords()]
      leaveExpiredRecords(db)
      const left = keys('new-', 3).map((key) => {
        db.exec('BEGIN')
        onceInTransaction(db, records, { key, fingerprint: 'f' }, () => 1)
        db.exec('COMMIT')
        return count(db, 'holdfast_record', 'old-')
      })
      assert.deepEqual(left, [150, 50, 0])
      assert.equal(count(db, 'holdfast_record', 'new-'), 3)
      assertUsesIndex(db)
    },
  },
]
