// The cases that only Prisma 8 has: how its objects are recognized, and the traps that docs/guides/prisma.md lists.
//
// Two more behaviours of Prisma 8 have no test:
// - An approved `db update` drops Holdfast's tables, unless its plan includes `holdfast_lease`. Holdfast's functions
//   depend on that table, so the update then fails and every table survives.
// - If the next holder closes a stalled transaction's connection, that transaction rejects with
//   `RUNTIME.TRANSACTION_ROLLBACK_FAILED`, whose `cause` is the original error.

import { createPool } from 'mysql2/promise'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { InvalidArgumentError, StaleTokenError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords } from '../../../../src/stores/mysql/index.js'
import * as postgres from '../../../../src/stores/postgres/index.js'
import { sqliteFence, sqliteTransactionRecords } from '../../../../src/stores/sqlite/index.js'
import { OLDER_THAN_A_WEEK } from '../../../fence/prune-cases.js'
import { LATEST_FOLDER } from '../../shared/sql/opened-orm.js'
import { expectRejection } from '../../shared/sql/orm-cases.js'
import { makeGrant, type PostgresFixture, uniqueName } from '../harness.js'

// biome-ignore lint/suspicious/noExplicitAny: the packages of test/clients are compiled separately
type Untyped = any

const ONCE_OPTIONS = { key: 'k', fingerprint: 'f' }

/** `hasNote` returns whether the table `notes` has a committed row with this id. */
export function definePrisma8Tests(fixture: PostgresFixture, hasNote: (id: string) => Promise<boolean>): void {
  // Statements for Prisma 8 are split at their placeholders. The `$1` in this name must not be taken for one.
  const fence = postgres.postgresFence({ table: 'prisma $1 \\' })

  async function connect(options: object = { url: fixture.server.url }): Promise<Untyped> {
    const db = (await import(new URL('prisma8.ts', LATEST_FOLDER).href)).connect(options)
    onTestFinished(() => db.close())
    return db
  }

  const connectWithMiddleware = (hooks: object) =>
    connect({ url: fixture.server.url, middleware: [{ name: 'own', familyId: 'sql', ...hooks }] })

  const admit = (db: Untyped, key: string, token: number): Promise<void> =>
    db.transaction((tx: Untyped) => fence.admit(tx, makeGrant(key, 'a', token)))

  describe('only Prisma 8', () => {
    beforeAll(() =>
      Promise.all([
        fence.install(fixture.createPool()),
        fixture.server.sql('create table replies (id text, note text)'),
      ]),
    )

    it.each<[string, (tx: object, query: unknown) => Untyped]>([
      ['{ ...tx, query }', (tx, query) => ({ ...tx, query })],
      ['Object.create(tx)', (tx, query) => Object.assign(Object.create(tx), { query })],
    ])('the wrapper %s, which gives a tx of Prisma 8 the `query` of pg, is fenced like pg', async (key, wrap) => {
      const db = await connect()
      const plainFence = postgres.postgresFence({ table: 'wrapped' })
      // Prisma 8 takes raw SQL as a template: the text between the placeholders, and a value for each placeholder.
      const createPgQuery = (tx: Untyped) => async (text: string, values: unknown[]) => {
        const orderedValues = [...text.matchAll(/\$(\d+)/g)].map(([, position]) => values[Number(position) - 1])
        const raw = tx.raw.sql(text.split(/\$\d+/), ...orderedValues)
        return { rows: await tx.query(raw.affectedCount().build()) }
      }
      const admitWrapped = (token: number) =>
        db.transaction((tx: Untyped) => plainFence.admit(wrap(tx, createPgQuery(tx)), makeGrant(key, 'a', token)))

      await plainFence.install(wrap(db, createPgQuery(db)))
      await admitWrapped(2)

      await expect(admitWrapped(1)).rejects.toBeInstanceOf(StaleTokenError)
    })

    it("a transaction of Prisma 8's runtime is rejected, and the error recommends db.transaction", async () => {
      const connection = await (await connect()).runtime().connection()
      const tx = await connection.transaction()

      const error = await expectRejection(() => fence.admit(tx, makeGrant('runtime', 'a')))
      await tx.rollback()
      await connection.release()

      expect(error).toBeInstanceOf(InvalidArgumentError)
      expect(error.message).toContain('db.transaction(')
    })

    it('each function that takes a Postgres pool rejects Prisma 8, and shows how to create a pool', async () => {
      const db = await connect()

      for (const create of [
        () => postgres.postgresStore(fixture.createPool(), { listen: db }),
        () => postgres.postgresRecords(db),
        () => postgres.postgresChanges(db),
        () => postgres.postgresJournal(db, { async save() {} }),
      ]) {
        expect(create).toThrow('not Prisma 8: pass new pg.Pool(')
      }
    })

    it('the fences and records of MySQL and SQLite say that Prisma 8 needs Postgres', async () => {
      const db = await connect()
      const grant = makeGrant('elsewhere', 'a')
      const unusedMysqlPool = createPool({ host: '127.0.0.1', port: fixture.server.port })
      onTestFinished(() => unusedMysqlPool.end())

      const calls: ((tx: Untyped) => unknown)[] = [
        ...[mysqlFence(), sqliteFence()].flatMap((otherFence: Untyped) => [
          () => otherFence.install(db),
          () => otherFence.prune(db, OLDER_THAN_A_WEEK),
          (tx: Untyped) => otherFence.admit(tx, grant),
        ]),
        (tx) => mysqlFence().whileHeld(tx, grant),
        (tx) => onceInTransaction(tx, mysqlRecords(unusedMysqlPool), ONCE_OPTIONS, () => 1),
        (tx) => onceInTransaction(tx, sqliteTransactionRecords(), ONCE_OPTIONS, () => 1),
        // The objects of Prisma 8 for SQLite have fewer members.
        () => sqliteFence().install({ orm: db.orm, enums: db.enums, runtime: db.runtime, close: db.close } as never),
        ({ orm, enums, query, execute }) => sqliteFence().admit({ orm, enums, query, execute } as never, grant),
      ]

      for (const call of calls) {
        const error = await expectRejection(() => db.transaction(call))
        expect(String(error), String(call)).toMatch(/^InvalidArgumentError: .*Prisma 8.* only on Postgres/)
      }
    })

    it('middleware of Prisma 8 that caches every row cannot make admit accept a stale grant', async () => {
      const cachedResults = new Map<string, unknown>()
      const toCacheKey = ({ sql, params }: Untyped) => JSON.stringify([sql, params])
      const cachingDb = await connectWithMiddleware({
        intercept: { onQuery: async (plan: unknown) => cachedResults.get(toCacheKey(plan)) },
        onRow: async (row: unknown, plan: unknown) => void cachedResults.set(toCacheKey(plan), { rows: [row] }),
      })

      await admit(cachingDb, 'cached', 1)
      await admit(await connect(), 'cached', 2)

      expect(cachedResults.size).toBeGreaterThan(0)
      await expect(admit(cachingDb, 'cached', 1)).rejects.toBeInstanceOf(StaleTokenError)
    })

    it('middleware of Prisma 8 that rejects raw SQL makes admit reject', async () => {
      const rejectingDb = await connectWithMiddleware({ beforeEncode: () => Promise.reject(new Error('no raw SQL')) })

      await expect(admit(rejectingDb, 'refused', 1)).rejects.toThrow('no raw SQL')
    })

    it('a transaction of Prisma 8 that catches a database error resolves, and stores nothing', async () => {
      const db = await connect()
      const id = uniqueName()

      await db.transaction(async (tx: Untyped) => {
        await tx.orm.public.Note.create({ id })
        await expectRejection(() => tx.orm.public.Note.create({ id })) // a duplicate key aborts the transaction
      })

      expect(await hasNote(id)).toBe(false)
    })

    it('a nested write of Prisma 8 on the client of fence.transaction is rolled back with it', async () => {
      const id = uniqueName()

      // A nested write sends its own begin and commit, which become a savepoint.
      const transaction = fence.transaction(fixture.createPool(), makeGrant(id, 'a'), async (client) => {
        const db = await connect({ pg: client })
        await db.orm.public.Note.create({ id, replies: (replies: Untyped) => replies.create([{ id }]) })
        throw new Error('the work failed')
      })

      await expect(transaction).rejects.toThrow('the work failed')
      expect(await hasNote(id)).toBe(false)
    })
  })
}
