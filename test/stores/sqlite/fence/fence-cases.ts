// The SQLite fence rejects the writes of a stale holder (G7). These cases cover each of its forms: `admit`,
// `transaction`, `statement` with `verify`, `predicate` and `trigger`. They run on every driver.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { InvalidArgumentError, StaleTokenError } from '../../../../src/core/errors.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { type SqliteDatabase, type SqliteFenceDatabase, sqliteFence } from '../../../../src/stores/sqlite/index.js'
import { makeGrant, type SqliteCase, type SqliteFixture } from '../harness.js'

/** Matches a StaleTokenError that reports this token as the highest one admitted. */
const matchStaleToken = (admittedToken: number) => (error: unknown) => {
  assert.ok(error instanceof StaleTokenError, String(error))
  assert.equal(error.admitted, admittedToken)
  return true
}

/** Opens a connection to the application's database, in WAL mode. Fenced writes go to its `invoice` table. */
function openApplicationDb({ connect, folder }: SqliteFixture): SqliteDatabase {
  const db = connect(join(folder, 'shop.db'))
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

/** The two ways to check a grant inside the application's own transaction. They must behave the same. */
const admitVariants: readonly { name: string; admit(db: SqliteDatabase, grant: Grant, resource?: string): void }[] = [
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

const transactionCases: SqliteCase[] = [
  {
    name: 'prune synchronously returns the number of deleted resources, and a second install sends no DDL',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const fence = sqliteFence()
      fence.install(db)
      // DDL is sent through `exec`, which fails on this connection.
      fence.install({ prepare: (sql: string) => db.prepare(sql), exec: assert.fail })

      // prune reads a token as a time in microseconds, and 1e15 is in 2001.
      fence.transaction(db, [makeGrant('old', 'a', 1e15), makeGrant('new', 'a', Date.now() * 1_000)])
      assert.equal(fence.prune(db, { olderThanMs: 86_400_000 }), 1)
      assert.equal(fence.prune(db, { olderThanMs: 86_400_000 }), 0)
    },
  },
  {
    name: 'transaction commits the writes of its function and returns its result',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const fence = sqliteFence()

      const value = fence.transaction(db, makeGrant('invoice', 'new', 2), (tx) => {
        tx.exec("INSERT INTO invoice (id, text) VALUES (1, 'new')")
        return 'done'
      })
      assert.equal(value, 'done')

      // The write survives a rejected transaction, and one with a list of grants and no function.
      assert.throws(() => fence.transaction(db, makeGrant('invoice', 'old', 1)), matchStaleToken(2))
      fence.transaction(db, [makeGrant('b', 'both', 1), makeGrant('a', 'both', 1)])
      assert.equal((db.prepare('SELECT text FROM invoice').get() as { text: string }).text, 'new')
    },
  },
  {
    name: 'admit and transaction check every grant of a list, and one stale grant rolls back all',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const fence = sqliteFence()
      inTransaction(db, () => fence.admit(db, [makeGrant('b', 'x', 5), makeGrant('a', 'x', 5)]))

      // The grant for `a` is newer than the fence, but the one for `b` is stale.
      const mixedGrants = [makeGrant('a', 'y', 9), makeGrant('b', 'y', 4)]
      assert.throws(() => inTransaction(db, () => fence.admit(db, mixedGrants)), matchStaleToken(5))
      assert.throws(() => fence.transaction(db, mixedGrants), matchStaleToken(5))

      // The fence of `a` is still at 5, not at 9.
      assert.throws(() => fence.transaction(db, makeGrant('a', 'z', 4)), matchStaleToken(5))
    },
  },
  {
    name: 'every form of the fence rejects a grant with a limit',
    run(fixture) {
      const db = openApplicationDb(fixture)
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
      const transaction = () =>
        sqliteFence().transaction(openApplicationDb(fixture), makeGrant('invoice', 'a'), async () => calls++)

      assert.throws(transaction, /must not return a promise/)
      assert.equal(calls, 0)
    },
  },
  {
    name: 'transaction rolls back when its function throws or returns a promise',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const fence = sqliteFence()
      const insertInvoice = () => db.exec("INSERT INTO invoice (id, text) VALUES (1, 'x')")

      const writeThenThrow = () => {
        insertInvoice()
        throw new Error('mine')
      }
      assert.throws(() => fence.transaction(db, makeGrant('invoice', 'a', 5), writeThenThrow), /mine/)

      const writeThenReturnPromise = () => Promise.resolve(insertInvoice())
      assert.throws(
        () => fence.transaction(db, makeGrant('invoice', 'a', 5), writeThenReturnPromise),
        InvalidArgumentError,
      )

      // Token 4 is still admitted, so the admission of token 5 was rolled back along with the insert.
      fence.transaction(db, makeGrant('invoice', 'b', 4))
      assert.equal(db.prepare('SELECT text FROM invoice').all().length, 0)
    },
  },
]

const tokenCases: SqliteCase[] = admitVariants.flatMap(({ name, admit }): SqliteCase[] => [
  {
    name: `${name}: a lower token is rejected, and tokens are compared as numbers`,
    run(fixture) {
      const db = openApplicationDb(fixture)
      const MAX = Number.MAX_SAFE_INTEGER

      // The first two pairs sort the other way as strings, and the last one needs full precision.
      for (const [lower, higher] of [
        [9, 10],
        [99, 100],
        [MAX - 1, MAX],
      ] as const) {
        const key = `key of ${higher}`
        inTransaction(db, () => admit(db, makeGrant(key, 'a', lower)))
        inTransaction(db, () => admit(db, makeGrant(key, 'b', higher)))
        assert.throws(() => inTransaction(db, () => admit(db, makeGrant(key, 'a', lower))), matchStaleToken(higher))
        inTransaction(db, () => admit(db, makeGrant(key, 'b', higher)))
      }
    },
  },
  {
    name: `${name}: an equal token is admitted for the same claim, but rejected for another claim`,
    run(fixture) {
      const db = openApplicationDb(fixture)
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 7)))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 7)))
      assert.throws(() => inTransaction(db, () => admit(db, makeGrant('k', 'b', 7))), matchStaleToken(7))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 7)))
    },
  },
  {
    name: `${name}: a missing or invalid token, an incomplete grant and an empty resource are rejected`,
    run(fixture) {
      const db = openApplicationDb(fixture)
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
    name: `G7 ${name}: resource names are case-sensitive, and a rejected grant leaves the fence unchanged`,
    run(fixture) {
      const db = openApplicationDb(fixture)
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 5), 'Invoice'))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 3), 'invoice'))

      assert.throws(() => inTransaction(db, () => admit(db, makeGrant('k', 'b', 4), 'Invoice')), matchStaleToken(5))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 5), 'Invoice'))

      // This transaction catches the error and commits, so that no rollback can hide a change to the fence.
      inTransaction(db, () => assert.throws(() => admit(db, makeGrant('k', 'b', 4), 'Invoice'), matchStaleToken(5)))
      inTransaction(db, () => admit(db, makeGrant('k', 'a', 5), 'Invoice'))
    },
  },
  {
    name: `${name}: an old holder never overwrites a new holder on another connection, in 1000 rounds`,
    run(fixture) {
      const oldHolderDb = openApplicationDb(fixture)
      const newHolderDb = openApplicationDb(fixture)
      oldHolderDb.exec("INSERT INTO invoice (id, text) VALUES (1, '')")

      const lostUpdates = countLostUpdates(oldHolderDb, newHolderDb, (db, grant, write) =>
        inTransaction(db, () => {
          admit(db, grant)
          write()
        }),
      )

      assert.equal(lostUpdates, 0)
    },
  },
])

/**
 * In each round, the new holder writes and then the old holder tries to. In even rounds, the old holder also writes
 * first. Returns the number of rounds in which the old holder overwrote the new holder's value.
 */
function countLostUpdates(
  oldHolderDb: SqliteDatabase,
  newHolderDb: SqliteDatabase,
  fencedWrite: (db: SqliteDatabase, grant: Grant, write: () => void) => void,
): number {
  let lostUpdates = 0
  for (let round = 1; round <= 1_000; round++) {
    const grants = {
      old: makeGrant('k', `old ${round}`, 2 * round),
      new: makeGrant('k', `new ${round}`, 2 * round + 1),
    }
    const write = (db: SqliteDatabase, holder: 'old' | 'new') => {
      try {
        fencedWrite(db, grants[holder], () => db.prepare('UPDATE invoice SET text = ? WHERE id = 1').run(holder))
      } catch (error) {
        assert.ok(error instanceof StaleTokenError && holder === 'old', String(error))
      }
    }

    if (round % 2 === 0) write(oldHolderDb, 'old')
    write(newHolderDb, 'new')
    write(oldHolderDb, 'old')

    const { text } = newHolderDb.prepare('SELECT text FROM invoice WHERE id = 1').get() as { text: string }
    if (text !== 'new') lostUpdates++
  }
  return lostUpdates
}

const usageCases: SqliteCase[] = [
  {
    name: 'control: a fence that checks the token and writes in separate steps loses updates in the same 1000 rounds',
    run(fixture) {
      const oldHolderDb = openApplicationDb(fixture)
      const newHolderDb = openApplicationDb(fixture)
      oldHolderDb.exec("INSERT INTO invoice (id, text, fence) VALUES (1, '', 0)")

      // The old holder pauses between its check and its write, and resumes after the new holder has written.
      let pausedWrite: (() => void) | undefined
      const naiveFencedWrite = (db: SqliteDatabase, { token }: Grant, write: () => void) => {
        const { fence } = db.prepare('SELECT fence FROM invoice WHERE id = 1').get() as { fence: number }
        if (fence > token) return

        const raiseFenceAndWrite = () => {
          db.prepare('UPDATE invoice SET fence = max(fence, ?) WHERE id = 1').run(token)
          write()
        }
        if (db === oldHolderDb && pausedWrite === undefined) pausedWrite = raiseFenceAndWrite
        else raiseFenceAndWrite()
        if (db === newHolderDb) {
          pausedWrite?.()
          pausedWrite = undefined
        }
      }

      // The old holder passes the check in the 500 rounds in which it goes first.
      assert.ok(countLostUpdates(oldHolderDb, newHolderDb, naiveFencedWrite) > 400)
    },
  },
  {
    name: 'G7 admit throws outside a transaction, where it would protect nothing, and on a closed connection',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const fence = sqliteFence()

      assert.throws(() => fence.admit(db, makeGrant('k', 'a')), /db must be inside a transaction/)

      // It also throws once the table exists and the connection has been used.
      inTransaction(db, () => fence.admit(db, makeGrant('k', 'a')))
      assert.throws(() => fence.admit(db, makeGrant('k', 'a')), /db must be inside a transaction/)

      db.close()
      assert.throws(() => fence.admit(db, makeGrant('k', 'a')), /db must be an open connection/)
    },
  },
  {
    name: 'admit rejects an invalid token before it sends any statement',
    run() {
      const unusableDb: SqliteFenceDatabase = { prepare: (sql) => assert.fail(sql), exec: (sql) => assert.fail(sql) }

      assert.throws(
        () => sqliteFence().admit(unusableDb, makeGrant('k', 'a', Number.NaN)),
        (error) => error instanceof InvalidArgumentError && error.option === 'grant.token',
      )
    },
  },
  {
    name: 'admit detects a missing transaction even if the driver has no flag for open transactions',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const dbWithoutFlag: SqliteFenceDatabase = { prepare: (sql) => db.prepare(sql), exec: (sql) => db.exec(sql) }
      const fence = sqliteFence()

      assert.throws(() => fence.admit(dbWithoutFlag, makeGrant('k', 'a')), /db must be inside a transaction/)
      inTransaction(db, () => fence.admit(dbWithoutFlag, makeGrant('k', 'a')))
    },
  },
  {
    name: 'a rollback undoes the admission and the new table, and the next transaction repeats both',
    run(fixture) {
      const db = openApplicationDb(fixture)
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

      // Token 8 is admitted, so token 9 was not stored.
      inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 8)))
      assert.throws(() => inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 7))), matchStaleToken(8))
    },
  },
  {
    name: 'the name of the fence table may contain quotes, and invalid table and column names are rejected',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const fence = sqliteFence({ table: 'my "own" fence; DROP TABLE invoice' })
      fence.install(db)

      inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 8)))
      assert.throws(() => inTransaction(db, () => fence.admit(db, makeGrant('k', 'a', 7))), matchStaleToken(8))
      db.prepare('SELECT * FROM invoice').all() // Throws if the SQL in the name has dropped the table.

      for (const table of ['', 'sqlite_fence', 'a\0b', 7 as never])
        assert.throws(() => sqliteFence({ table }), /table must be a valid SQLite name/)
      for (const column of ['', 7 as never])
        assert.throws(() => fence.predicate(makeGrant('k', 'a'), { column }), /column must be a valid SQLite name/)
    },
  },
  {
    name: 'verify rejects rows that did not come from fence.statement, and accepts a row in array form',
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

      // The columns are the resource, the highest admitted token, the grant's token, and whether it was admitted.
      fence.verify([['k', 7, 7, 1]])
      assert.throws(() => fence.verify([['k', 8n, 7n, 0n]]), matchStaleToken(8))
    },
  },
]

interface FencedUpdate {
  token: number
  id?: number
  table?: string
  extraCondition?: string
}

const fenceColumnCases: SqliteCase[] = [
  {
    name: 'the predicate stores every digit of a token in a text column',
    run(fixture) {
      const db = openApplicationDb(fixture)
      db.exec('CREATE TABLE note (fence TEXT); INSERT INTO note VALUES (NULL)')
      const { set, where, value } = sqliteFence().predicate(makeGrant('k', 'a', 1_790_000_000_000_004))

      db.prepare(`UPDATE note SET ${set} WHERE ${where}`).run(value, value)

      assert.equal((db.prepare('SELECT fence FROM note').get() as { fence: string }).fence, '1790000000000004')
    },
  },
  {
    name: 'the predicate distinguishes a write, a stale token, a missing row and a row that did not match',
    run(fixture) {
      const db = openApplicationDb(fixture)
      db.exec("INSERT INTO invoice (id, text) VALUES (1, 'draft')")
      db.exec("CREATE TABLE note (id INTEGER PRIMARY KEY, fence TEXT); INSERT INTO note VALUES (1, '9')")

      const update = ({ token, id = 1, table = 'invoice', extraCondition = '' }: FencedUpdate) => {
        const { set, where, value, verify } = sqliteFence().predicate(makeGrant('k', 'a', token))
        const { changes } = db
          .prepare(`UPDATE ${table} SET ${set} WHERE id = ? AND ${where} ${extraCondition}`)
          .run(value, id, value)
        return verify(
          changes,
          () => (db.prepare(`SELECT fence FROM ${table} WHERE id = ?`).get(id) as { fence: number } | undefined)?.fence,
        )
      }

      assert.equal(update({ token: 9 }), 'written')
      assert.equal(update({ token: 9 }), 'written')
      assert.equal(update({ token: 10 }), 'written')
      assert.throws(() => update({ token: 9 }), matchStaleToken(10))

      assert.equal(update({ token: 9, id: 2 }), 'no such row')
      assert.equal(update({ token: 10, extraCondition: "AND text = 'paid'" }), 'not matched')

      // The fence column of `note` has the type TEXT, but its tokens must still be compared as numbers.
      assert.equal(update({ token: 10, table: 'note' }), 'written')
      assert.throws(() => update({ token: 9, table: 'note' }), matchStaleToken(10))
    },
  },
  {
    name: 'the trigger rejects only updates that lower or clear the fence column',
    run(fixture) {
      const db = openApplicationDb(fixture)
      const fence = sqliteFence()
      db.exec(fence.trigger({ table: 'invoice' }))
      db.exec(fence.trigger({ table: 'invoice' })) // Creating it twice is harmless.
      db.exec("INSERT INTO invoice (id, text, fence) VALUES (1, 'draft', NULL), (2, 'draft', 10)")

      db.exec('UPDATE invoice SET fence = 9 WHERE id = 1')
      db.exec('UPDATE invoice SET fence = 10 WHERE id = 1')
      for (const lower of ['9', 'NULL', '-1']) {
        assert.throws(() => db.exec(`UPDATE invoice SET fence = ${lower} WHERE id = 1`), /stale token/)
      }

      // An update may repeat the token, or leave the column alone.
      db.exec("UPDATE invoice SET text = 'sent', fence = 10 WHERE id = 2")
      db.exec("UPDATE invoice SET text = 'paid' WHERE id = 2")
    },
  },
]

export const fenceCases: readonly SqliteCase[] = [
  ...tokenCases,
  ...transactionCases,
  ...usageCases,
  ...fenceColumnCases,
]
