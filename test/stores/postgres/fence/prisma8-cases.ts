// The cases that only Prisma 8 has: how its objects are recognized, and the traps that docs/guides/prisma.md lists.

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

const ONCE = { key: 'k', fingerprint: 'f' }

/** `has` says whether `notes` has a row. */
export function definePrisma8Tests(bench: PostgresFixture, has: (id: string) => Promise<boolean>): void {
  // The name has a placeholder, at which no statement may be split.
  const fence = postgres.postgresFence({ table: 'prisma $1 \\' })

  async function connect(options: object = { url: bench.server.url }): Promise<Untyped> {
    const db = (await import(new URL('prisma8.ts', LATEST_FOLDER).href)).connect(options)
    onTestFinished(() => db.close())
    return db
  }

  const withMiddleware = (hooks: object) =>
    connect({ url: bench.server.url, middleware: [{ name: 'own', familyId: 'sql', ...hooks }] })

  const admit = (db: Untyped, key: string, token: number): Promise<void> =>
    db.transaction((tx: Untyped) => fence.admit(tx, makeGrant(key, 'a', token)))

  describe('only Prisma 8', () => {
    beforeAll(() =>
      Promise.all([fence.install(bench.createPool()), bench.server.sql('create table replies (id text, note text)')]),
    )

    it.each<[string, (tx: object, query: unknown) => Untyped]>([
      ['{ ...tx, query }', (tx, query) => ({ ...tx, query })],
      ['Object.create(tx)', (tx, query) => Object.assign(Object.create(tx), { query })],
    ])('the wrapper %s, which gives a tx of Prisma 8 the query of pg, is used like pg', async (key, wrap) => {
      const [db, plain] = [await connect(), postgres.postgresFence({ table: 'wrapped' })]
      const queryOf = (tx: Untyped) => async (text: string, values: unknown[]) => {
        const used = [...text.matchAll(/\$(\d+)/g)].map(([, n]) => values[Number(n) - 1])
        const raw = tx.raw.sql(text.split(/\$\d+/), ...used)
        return { rows: await tx.query(raw.affectedCount().build()) }
      }
      const admitWrapped = (token: number) =>
        db.transaction((tx: Untyped) => plain.admit(wrap(tx, queryOf(tx)), makeGrant(key, 'a', token)))
      await plain.install(wrap(db, queryOf(db)))
      await admitWrapped(2)
      await expect(admitWrapped(1)).rejects.toBeInstanceOf(StaleTokenError)
    })

    it("a transaction of Prisma 8's runtime is rejected, with what to pass", async () => {
      const connection = await (await connect()).runtime().connection()
      const tx = await connection.transaction()
      const error = await expectRejection(() => fence.admit(tx, makeGrant('runtime', 'a')))
      await tx.rollback()
      await connection.release()
      expect(error).toBeInstanceOf(InvalidArgumentError)
      expect(error.message).toContain('db.transaction(')
    })

    it('everything that takes a pool of Postgres rejects Prisma 8, and shows the line to write', async () => {
      const db = await connect()
      for (const create of [
        () => postgres.postgresStore(bench.createPool(), { listen: db }),
        () => postgres.postgresRecords(db),
        () => postgres.postgresChanges(db),
        () => postgres.postgresJournal(db, { async save() {} }),
      ]) {
        expect(create).toThrow('not Prisma 8: pass new pg.Pool(')
      }
    })

    it('the fences and records of MySQL and SQLite say that Prisma 8 needs Postgres', async () => {
      const [db, grant] = [await connect(), makeGrant('elsewhere', 'a')]
      const neverConnected = createPool({ host: '127.0.0.1', port: bench.server.port })
      onTestFinished(() => neverConnected.end())
      const calls: ((tx: Untyped) => unknown)[] = [
        ...[mysqlFence(), sqliteFence()].flatMap((other: Untyped) => [
          () => other.install(db),
          () => other.prune(db, OLDER_THAN_A_WEEK),
          (tx: Untyped) => other.admit(tx, grant),
        ]),
        (tx) => mysqlFence().whileHeld(tx, grant),
        (tx) => onceInTransaction(tx, mysqlRecords(neverConnected), ONCE, () => 1),
        (tx) => onceInTransaction(tx, sqliteTransactionRecords(), ONCE, () => 1),
        // The objects of Prisma 8 for SQLite have fewer members.
        () => sqliteFence().install({ orm: db.orm, enums: db.enums, runtime: db.runtime, close: db.close } as never),
        ({ orm, enums, query, execute }) => sqliteFence().admit({ orm, enums, query, execute } as never, grant),
      ]
      for (const call of calls) {
        const error = await expectRejection(() => db.transaction(call))
        expect(String(error), String(call)).toMatch(/^InvalidArgumentError: .*Prisma 8.* only on Postgres/)
      }
    })

    it('middleware of Prisma 8 that caches every row admits no stale grant', async () => {
      const kept = new Map<string, unknown>()
      const keyOf = ({ sql, params }: Untyped) => JSON.stringify([sql, params])
      const caching = await withMiddleware({
        intercept: { onQuery: async (plan: unknown) => kept.get(keyOf(plan)) },
        onRow: async (row: unknown, plan: unknown) => void kept.set(keyOf(plan), { rows: [row] }),
      })
      await admit(caching, 'cached', 1)
      await admit(await connect(), 'cached', 2)
      expect(kept.size).toBeGreaterThan(0)
      await expect(admit(caching, 'cached', 1)).rejects.toBeInstanceOf(StaleTokenError)
    })

    it('middleware of Prisma 8 that rejects raw SQL makes admit reject', async () => {
      const refusing = await withMiddleware({ beforeEncode: () => Promise.reject(new Error('no raw SQL')) })
      await expect(admit(refusing, 'refused', 1)).rejects.toThrow('no raw SQL')
    })

    it('a transaction of Prisma 8 that catches a database error resolves, and stores nothing', async () => {
      const [db, id] = [await connect(), uniqueName()]
      await db.transaction(async (tx: Untyped) => {
        await tx.orm.public.Note.create({ id })
        await expectRejection(() => tx.orm.public.Note.create({ id }))
      })
      expect(await has(id)).toBe(false)
    })

    it('a nested write of Prisma 8 on the client of fence.transaction survives the rollback', async () => {
      const id = uniqueName()
      const running = fence.transaction(bench.createPool(), makeGrant(id, 'a'), async (client) => {
        const db = await connect({ pg: client })
        await db.orm.public.Note.create({ id, replies: (replies: Untyped) => replies.create([{ id }]) })
        throw new Error('the work failed')
      })
      await expect(running).rejects.toThrow()
      expect(await has(id)).toBe(true)
    })
  })
}
