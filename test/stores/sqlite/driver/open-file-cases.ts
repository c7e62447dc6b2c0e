// Covers opening the lease file: invalid options, files that the store cannot use, the stored format, and several
// processes that create the file concurrently.
import assert from 'node:assert/strict'
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { InvalidArgumentError } from '../../../../src/core/errors.js'
import { type SqliteDatabase, type SqliteStore, sqliteStore } from '../../../../src/stores/sqlite/index.js'
import { SCHEMA } from '../../../../src/stores/sqlite/leases/schema.js'
import { createFaultyDriver, makeAcquireRequest, matchNotApplied, type SqliteCase } from '../harness.js'

/** Returns the file's settings and tables as SQL, in the layout of the golden file. */
function dumpSchema(db: SqliteDatabase): string {
  const tables = db.prepare('SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY rowid').all() as {
    sql: string
  }[]
  const readPragma = (name: string) => Object.values(db.prepare(`PRAGMA ${name}`).get() as object)[0]
  const settings = ['page_size', 'journal_mode', 'application_id', 'user_version'].map(
    (name) => `PRAGMA ${name} = ${readPragma(name)};\n`,
  )
  return `${settings.join('')}${tables.map(({ sql }) => `${sql};\n`).join('')}`
}

export const openFileCases: SqliteCase[] = [
  {
    name: 'an invalid Database option is rejected with the names of the supported drivers',
    run({ path, Database, connect }) {
      class AsyncDriver {
        prepare() {
          return Promise.resolve({})
        }
        exec() {}
        close() {}
      }

      for (const invalid of [null, 'libsql', {}, { default: Database }, connect(), class {}, AsyncDriver]) {
        assert.throws(
          () => sqliteStore({ path, Database: invalid as never }),
          /Database must be the class of .*better-sqlite3 or libsql/,
        )
      }
    },
  },
  {
    name: 'a path that names no file, a missing directory and invalid options are rejected, and no file is created',
    run({ Database, folder, path }) {
      for (const invalid of [undefined, '', 7, ':memory:', 'file::memory:?cache=shared', 'libsql://example.org']) {
        assert.throws(() => sqliteStore({ path: invalid as never, Database }), /path must be the path of a file/)
      }
      assert.throws(
        () => sqliteStore({ path: join(folder, 'no/leases.db'), Database }),
        /directory that exists: create it with mkdirSync/,
      )

      assert.throws(
        () => sqliteStore({ path, Database, synchronous: 'off' as never }),
        /synchronous must be 'normal' or 'full'; got "off"/,
      )
      for (const invalid of [Number.NaN, -1, '5' as never]) {
        assert.throws(() => sqliteStore({ path, Database, retentionMs: invalid }), /retentionMs must be a number of ms/)
        assert.throws(() => sqliteStore({ path, Database, endedRetentionMs: invalid }), /endedRetentionMs must be/)
      }

      assert.equal(existsSync(path), false)
    },
  },
  {
    name: 'a text file, the database of another application, a newer format and a directory are each rejected',
    run({ createStore, connect, folder }) {
      const textFilePath = join(folder, 'junk.db')
      writeFileSync(textFilePath, 'this is a text of some length, and no database at all. '.repeat(40))
      assert.throws(
        () => createStore({ path: textFilePath }),
        matchNotApplied(/junk\.db is not an SQLite database: use a separate file for Holdfast/),
      )

      const applicationPath = join(folder, 'shop.db')
      connect(applicationPath).exec('CREATE TABLE invoice (id INTEGER)')
      assert.throws(
        () => createStore({ path: applicationPath }),
        (error) => error instanceof InvalidArgumentError && /must be a separate file/.test(error.message),
      )

      createStore({ path: join(folder, 'newer.db') })
      connect(join(folder, 'newer.db')).exec('PRAGMA user_version = 2')
      assert.throws(
        () => createStore({ path: join(folder, 'newer.db') }),
        matchNotApplied(/has format 2, but this version of Holdfast supports only 1: upgrade Holdfast/),
      )

      mkdirSync(join(folder, 'folder.db'))
      assert.throws(
        () => createStore({ path: join(folder, 'folder.db') }),
        matchNotApplied(/folder\.db cannot be opened/),
      )
    },
  },
  {
    name: 'a new file has the schema of the golden file, and the rows of the golden file are read correctly',
    async run({ createStore, connect, path }) {
      const goldenSql = readFileSync(new URL('../golden/format-1.sql', import.meta.url), 'utf8')
      const [schema = '', rows = ''] = goldenSql.split('-- rows\n')

      const store = createStore()
      assert.equal(dumpSchema(connect()), schema)

      // Replaces the file with one that is built from the golden SQL.
      await store.close()
      rmSync(path)
      const db = connect()
      db.exec(schema)
      db.exec(rows)
      const goldenStore = createStore()

      const record = await goldenStore.inspect('golden')
      assert.ok(record !== null)
      const { heldMs, remainingMs, waiters, ...otherFields } = record
      assert.deepEqual(otherFields, {
        key: 'golden',
        state: 'held',
        holder: 'host:1',
        claim: 'claim-2',
        token: 1_800_000_000_000_000,
        ttlMs: 30_000,
        changes: 2,
        revoked: false,
        meta: { job: 'report' },
      })
      assert.ok(heldMs >= 0)
      assert.ok(remainingMs > 0)
      assert.deepEqual(
        waiters.map(({ holder }) => holder),
        ['host:2'],
      )

      // The golden row stores `claim-0` in its `ended` column, and `claim-1` in `last_ended`.
      for (const endedClaim of ['claim-0', 'claim-1']) {
        const answer = await goldenStore.acquire(makeAcquireRequest('golden', endedClaim))
        assert.ok(answer.is === 'held')
        assert.equal(answer.because, 'ended')
      }
      assert.deepEqual(await goldenStore.renew([{ key: 'golden', claim: 'claim-2', ttlMs: 1_000 }]), [
        { is: 'renewed', ttlMs: 1_000 },
      ])
    },
  },
  {
    name: 'two stores that create the file at the same time share it',
    async run({ createStore, Database }) {
      // The second store finds the file empty. Just before it takes the write lock to create the tables, the first
      // store opens the file and creates them.
      let firstStore: SqliteStore | undefined
      class OvertakenDatabase extends Database {
        override exec(sql: string): unknown {
          if (sql === 'BEGIN IMMEDIATE') firstStore ??= createStore()
          return super.exec(sql)
        }
      }

      const secondStore = createStore({ Database: OvertakenDatabase })

      assert.ok(firstStore !== undefined)
      assert.equal((await firstStore.acquire(makeAcquireRequest('k', 'a'))).is, 'granted')
      assert.equal((await secondStore.acquire(makeAcquireRequest('k', 'b'))).is, 'held')
    },
  },
  {
    name: 'a store opens the file even if another store creates its tables between any two reads of the schema',
    run({ folder, Database, createStore }) {
      // Each round uses a new file, and lets the other store in just before a later read.
      for (let interruptedRead = 1; interruptedRead <= 6; interruptedRead++) {
        const path = join(folder, `${interruptedRead}.db`)
        let schemaReads = 0
        const InterruptedDatabase = createFaultyDriver(Database, (sql) => {
          if (/sqlite_schema|application_id|user_version/.test(sql) && ++schemaReads === interruptedRead)
            createStore({ path })
        })

        createStore({ path, Database: InterruptedDatabase })

        assert.ok(schemaReads >= interruptedRead)
      }
    },
  },
  {
    name: 'a store can be created on a locked file, and its calls wait for the lock or time out',
    async run({ createStore, connect }) {
      const db = connect()
      db.exec('BEGIN EXCLUSIVE')
      const store = createStore()

      let isSettled = false
      const pendingAcquire = store.acquire(makeAcquireRequest('k', 'a'))
      pendingAcquire.then(() => {
        isSettled = true
      })
      await assert.rejects(
        store.acquire(makeAcquireRequest('k', 'a'), { timeoutMs: 30 }),
        matchNotApplied(/another process holds its write lock/),
      )
      await assert.rejects(store.inspect('k', { timeoutMs: 30 }), matchNotApplied(/another process has locked/))
      assert.equal(isSettled, false)

      db.exec('ROLLBACK')
      assert.equal((await pendingAcquire).is, 'granted')
    },
  },
  {
    name: 'a file in another journal mode is switched back to WAL',
    async run({ createStore, connect }) {
      const db = connect()
      db.exec(SCHEMA)
      db.close()

      const store = createStore()

      assert.equal((await store.acquire(makeAcquireRequest('k', 'a'))).is, 'granted')
      assert.deepEqual(Object.values(connect().prepare('PRAGMA journal_mode').get() as object)[0], 'wal')
    },
  },
]
