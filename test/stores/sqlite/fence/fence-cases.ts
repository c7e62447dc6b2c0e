// Cases for the SQLite fence (G7). They run on every driver.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { InvalidArgumentError, StaleTokenError } from '../../../../src/core/errors.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { type SqliteDatabase, type SqliteFenceDatabase, sqliteFence } from '../../../../src/stores/sqlite/index.js'
import { makeGrant, type SqliteCase, type SqliteFixture } from '../harness.js'

const stale = (admitted: number) => (error: unknown) => {
  assert.ok(error instanceof StaleTokenError, String(error))
  assert.equal(error.admitted, admitted)
  return true
}

/** The application's database, in WAL mode, with a register that fenced writes go to. */
function shop({ connect: raw, folder }: SqliteFixture): SqliteDatabase {
  const db = raw(join(folder, 'shop.db'))
  db.exec(
    'PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 5000; CREATE TABLE IF NOT EXISTS invoice (id INTEGER PRIMARY KEY, text TEXT, fence INTEGER)',
  )
  return db
}

function inTransaction<Value>(db: SqliteDatabase, run: () => Value): Value {
  db.exec('BEGIN IMMEDIATE')
  try {
    const value = run()
    db.exec('COMMIT')
    return value
  } catch (error) {
    db.exec('ROLLBACK')
    throw error
  }
}

/** Both shapes of the check, which must agree. */
const shapes: readonly { name: string; admit(db: SqliteDatabase, grant: Grant, resource?: string): void }[] = [
  {
    name: 'admit',
    admit: (db, grant, resource) => sqliteFence().admit(db, grant, resource === undefined ? {} : { resource }),
  },
  {
    name: 'statement and verify',
    admit(db, grant, resource) {
      const fence = sqliteFence()
      fence.install(db)
      const { sql, params } = fence.statement(grant, resource === undefined ? {} : { resource })
      fence.verify(db.prepare(sql).all(...params))
    },
  },
]

const transactions: SqliteCase[] = [
  {
    name: 'prune returns the number of deleted resources without a promise, and a second install sends no DDL',
    run(fixture) {
      const [db, fence] = [shop(fixture), sqliteFence()]
      fence.install(db)
      fence.install({ prepare: (sql: string) => db.prepare(sql), exec: assert.fail })
      fence.transaction(db, [makeGrant('old', 'a', 1e15), makeGrant('new', 'a', Date.now() * 1_000)])
      assert.equal(fence.prune(db, { olderThanMs: 86_400_000 }), 1)
      assert.equal(fence.prune(db, { olderThanMs: 86_400_000 }), 0)
    },
  },
  {
    name: 'transaction commits what was written, and gives the value of the function',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence()
      const value = fence.transaction(db, makeGrant('invoice', 'new', 2), (tx) => {
        tx.exec("INSERT INTO invoice (id, text) VALUES (1, 'new')")
        return 'done'
      })
      assert.equal(value, 'done')
      assert.throws(() => fence.transaction(db, makeGrant('invoice', 'old', 1)), stale(2))
      fence.transaction(db, [makeGrant('b', 'both', 1), makeGrant('a', 'both', 1)])
      assert.equal((db.prepare('SELECT text FROM invoice').get() as { text: string }).text, 'new')
    },
  },
  {
    name: 'admit and transaction check every grant of a list, and one stale grant rolls back all',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence()
      inTransaction(db, () => fence.admit(db, [makeGrant('b', 'x', 5), makeGrant('a', 'x', 5)]))
      const mixed = [makeGrant('a', 'y', 9), makeGrant('b', 'y', 4)]
      assert.throws(() => inTransaction(db, () => fence.admit(db, mixed)), stale(5))
      assert.throws(() => fence.transaction(db, mixed), stale(5))
      assert.throws(() => fence.transaction(db, makeGrant('a', 'z', 4)), stale(5))
    },
  },
  {
    name: 'every form of the fence refuses a grant with a limit',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence()
      const grant = { ...makeGrant('k', 'a'), limit: 2 }
      assert.throws(() => inTransaction(db, () => fence.admit(db, grant)), /grant\.limit/)
      assert.throws(() => fence.transaction(db, [makeGrant('j', 'a'), grant]), /grant\.limit/)
      assert.throws(() => fence.statement(grant), /grant\.limit/)
      assert.throws(() => fence.predicate(grant), /grant\.limit/)
    },
  },
  {
    name: 'transaction rejects an async function without starting it',
    run(fixture) {
      let calls = 0
      const transaction = () => sqliteFence().transaction(shop(fixture), makeGrant('invoice', 'a'), async () => calls++)
      assert.throws(transaction, /must not return a promise/)
      assert.equal(calls, 0)
    },
  },
  {
    name: 'transaction rolls back when its function throws or returns a promise',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence()
      const write = () => db.exec("INSERT INTO invoice (id, text) VALUES (1, 'x')")
      const failing = () => {
        write()
        throw new Error('mine')
      }
      assert.throws(() => fence.transaction(db, makeGrant('invoice', 'a', 5), failing), /mine/)
      const later = () => Promise.resolve(write())
      assert.throws(() => fence.transaction(db, makeGrant('invoice', 'a', 5), later), InvalidArgumentError)
      fence.transaction(db, makeGrant('invoice', 'b', 4))
      assert.equal(db.prepare('SELECT text FROM invoice').all().length, 0)
    },
  },
]

const rule: SqliteCase[] = shapes.flatMap(({ name, admit }): SqliteCase[] => [
  {
    name: `${name}: a smaller token is refused, compared as a number`,
    run(fixture) {
      const db = shop(fixture)
      const MAX = Number.MAX_SAFE_INTEGER
      for (const [less, more] of [
        [9, 10],
        [99, 100],
        [MAX - 1, MAX],
      ] as const) {
        const key = `key of ${more}`
        inTransaction(db, () => admit(db, makeGrant(key, 'a', less)))
        inTransaction(db, () => admit(db, makeGrant(key, 'b', more)))
        assert.throws(() => inTransaction(db, () => admit(db, makeGrant(key, 'a', less))), stale(more))
        inTransaction(db, () => admit(db, makeGrant(key, 'b', more)))
      }
    },
  },
  {
    name: `${name}: token 7 again of the same claim is admitted, of another claim it is not`,
    run(fixture) {
      const db = shop(fixture)
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 7)))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 7)))
      assert.throws(() => inTransaction(db, () => admit(db, makeGrant('k', 'b', 7))), stale(7))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 7)))
    },
  },
  {
    name: `${name}: no token, and what only looks like one, is refused before any command`,
    run(fixture) {
      const db = shop(fixture)
      for (const token of [
        undefined,
        null,
        Number.NaN,
        '7',
        7n,
        0,
        -1,
        7.5,
        Number.POSITIVE_INFINITY,
        Number.MAX_SAFE_INTEGER + 1,
      ]) {
        const grant = { ...makeGrant('k', 'a'), token } as unknown as Grant
        assert.throws(
          () => inTransaction(db, () => admit(db, grant)),
          (error) => error instanceof InvalidArgumentError && error.option === 'grant.token',
        )
      }
      for (const grant of [
        undefined,
        null,
        7,
        {},
        { key: 'k', token: 7 },
        { ...makeGrant('k', 'a'), claim: '' },
        { ...makeGrant('', 'a') },
      ]) {
        assert.throws(() => inTransaction(db, () => admit(db, grant as Grant)), InvalidArgumentError)
      }
      assert.throws(() => inTransaction(db, () => admit(db, makeGrant('k', 'a'), '')), /resource must not be empty/)
    },
  },
  {
    name: `G7 ${name}: resource names are compared exactly, and a refusal leaves the fence as it was`,
    run(fixture) {
      const db = shop(fixture)
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 5), 'Invoice'))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 3), 'invoice'))
      assert.throws(() => inTransaction(db, () => admit(db, makeGrant('k', 'b', 4), 'Invoice')), stale(5))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 5), 'Invoice'))
    },
  },
  {
    name: `${name}: 1000 rounds of an old holder against a new one, on two connections`,
    run(fixture) {
      const [older, newer] = [shop(fixture), shop(fixture)]
      older.exec("INSERT INTO invoice (id, text) VALUES (1, '')")
      assert.equal(
        lostUpdates(older, newer, (db, grant, write) =>
          inTransaction(db, () => {
            admit(db, grant)
            write()
          }),
        ),
        0,
      )
    },
  },
])

/** An old and a new holder write in every order. Counts how often the old one overwrote the new one. */
function lostUpdates(
  older: SqliteDatabase,
  newer: SqliteDatabase,
  fenced: (db: SqliteDatabase, grant: Grant, write: () => void) => void,
): number {
  let lost = 0
  for (let round = 1; round <= 1_000; round++) {
    const grants = {
      old: makeGrant('k', `old ${round}`, 2 * round),
      new: makeGrant('k', `new ${round}`, 2 * round + 1),
    }
    const write = (db: SqliteDatabase, who: 'old' | 'new') => {
      try {
        fenced(db, grants[who], () => db.prepare('UPDATE invoice SET text = ? WHERE id = 1').run(who))
      } catch (error) {
        assert.ok(error instanceof StaleTokenError && who === 'old', String(error))
      }
    }
    if (round % 2 === 0) write(older, 'old')
    write(newer, 'new')
    write(older, 'old')
    const { text } = newer.prepare('SELECT text FROM invoice WHERE id = 1').get() as { text: string }
    if (text !== 'new') lost++
  }
  return lost
}

const setting: SqliteCase[] = [
  {
    name: 'a fence that is read, compared and written later loses updates: the check above can fail',
    run(fixture) {
      const [older, newer] = [shop(fixture), shop(fixture)]
      older.exec("INSERT INTO invoice (id, text, fence) VALUES (1, '', 0)")
      let late: (() => void) | undefined
      const naive = (db: SqliteDatabase, { token }: Grant, write: () => void) => {
        const { fence } = db.prepare('SELECT fence FROM invoice WHERE id = 1').get() as { fence: number }
        if (fence > token) return
        const act = () => {
          db.prepare('UPDATE invoice SET fence = max(fence, ?) WHERE id = 1').run(token)
          write()
        }
        if (db === older && late === undefined)
          late = act // paused between check and write
        else act()
        if (db === newer) {
          late?.()
          late = undefined
        }
      }
      assert.ok(lostUpdates(older, newer, naive) > 400)
    },
  },
  {
    name: 'G7 a check outside a transaction protects nothing, and throws; so does a closed connection',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence()
      assert.throws(() => fence.admit(db, makeGrant('k', 'a')), /db must be inside a transaction/)
      inTransaction(db, () => fence.admit(db, makeGrant('k', 'a')))
      assert.throws(() => fence.admit(db, makeGrant('k', 'a')), /db must be inside a transaction/)
      db.close()
      assert.throws(() => fence.admit(db, makeGrant('k', 'a')), /db must be an open connection/)
    },
  },
  {
    name: 'the fence detects a missing transaction with a driver that has no flag for it',
    run(fixture) {
      const db = shop(fixture)
      const silent: SqliteFenceDatabase = { prepare: (sql) => db.prepare(sql), exec: (sql) => db.exec(sql) }
      const fence = sqliteFence()
      assert.throws(() => fence.admit(silent, makeGrant('k', 'a')), /db must be inside a transaction/)
      inTransaction(db, () => fence.admit(silent, makeGrant('k', 'a')))
    },
  },
  {
    name: 'a rollback undoes the admission and the new table, and the next transaction repeats both',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence()
      for (let round = 0; round < 2; round++) {
        assert.throws(
          () =>
            inTransaction(db, () => {
              fence.admit(db, makeGrant('k', 'b', 9))
              throw new Error('the work failed')
            }),
          /the work failed/,
        )
      }
      inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 8)))
      assert.throws(() => inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 7))), stale(8))
    },
  },
  {
    name: 'the name of the fence table may contain quotes, and invalid names are refused',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence({ table: 'my "own" fence; DROP TABLE invoice' })
      fence.install(db)
      inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 8)))
      assert.throws(() => inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 7))), stale(8))
      db.prepare('SELECT * FROM invoice').all()
      for (const table of ['', 'sqlite_fence', 'a\0b', 7 as never])
        assert.throws(() => sqliteFence({ table }), /table must be a valid SQLite name/)
      for (const column of ['', 7 as never])
        assert.throws(() => fence.predicate(makeGrant('k', 'a'), { column }), /column must be a valid SQLite name/)
    },
  },
  {
    name: 'verify refuses rows that are not those of its statement, and knows a row as a list',
    run() {
      const fence = sqliteFence()
      for (const rows of [
        undefined,
        [],
        [{}],
        [{ ok: 1 }],
        [[]],
        [1],
        [
          { resource: 'k', ok: 1 },
          { resource: 'k', ok: 1 },
        ],
      ]) {
        assert.throws(() => fence.verify(rows as never), /rows must be the one row that fence.statement returned/)
      }
      fence.verify([['k', 7, 7, 1]])
      assert.throws(() => fence.verify([['k', 8n, 7n, 0n]]), stale(8))
    },
  },
]

const columns: SqliteCase[] = [
  {
    name: 'the predicate distinguishes a write, a stale token, a missing row and a row that did not match',
    run(fixture) {
      const db = shop(fixture)
      db.exec("INSERT INTO invoice (id, text) VALUES (1, 'draft')")
      db.exec("CREATE TABLE note (id INTEGER PRIMARY KEY, fence TEXT); INSERT INTO note VALUES (1, '9')")
      const update = (token: number, id: number, table = 'invoice', more = '') => {
        const { set, where, value, verify } = sqliteFence().predicate(makeGrant('k', 'a', token))
        const { changes } = db
          .prepare(`UPDATE ${table} SET ${set} WHERE id = ? AND ${where} ${more}`)
          .run(value, id, value)
        return verify(
          changes,
          () => (db.prepare(`SELECT fence FROM ${table} WHERE id = ?`).get(id) as { fence: number } | undefined)?.fence,
        )
      }
      assert.equal(update(9, 1), 'written')
      assert.equal(update(9, 1), 'written')
      assert.equal(update(10, 1), 'written')
      assert.throws(() => update(9, 1), stale(10))
      assert.equal(update(9, 2), 'no such row')
      assert.equal(update(10, 1, 'invoice', "AND text = 'paid'"), 'not matched')
      assert.equal(update(10, 1, 'note'), 'written') // a column of text: '9' < '10' as numbers
      assert.throws(() => update(9, 1, 'note'), stale(10))
    },
  },
  {
    name: 'the trigger refuses only updates that lower the fence column',
    run(fixture) {
      const db = shop(fixture)
      const fence = sqliteFence()
      db.exec(fence.trigger({ table: 'invoice' }))
      db.exec(fence.trigger({ table: 'invoice' })) // again is harmless
      db.exec("INSERT INTO invoice (id, text, fence) VALUES (1, 'draft', NULL), (2, 'draft', 10)")
      db.exec('UPDATE invoice SET fence = 9 WHERE id = 1')
      db.exec('UPDATE invoice SET fence = 10 WHERE id = 1')
      for (const lower of ['9', 'NULL', '-1']) {
        assert.throws(() => db.exec(`UPDATE invoice SET fence = ${lower} WHERE id = 1`), /stale token/)
      }
      db.exec("UPDATE invoice SET text = 'sent', fence = 10 WHERE id = 2")
      db.exec("UPDATE invoice SET text = 'paid' WHERE id = 2")
    },
  },
]

export const fenceCases: readonly SqliteCase[] = [...rule, ...transactions, ...setting, ...columns]
