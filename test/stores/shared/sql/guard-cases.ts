// The rest of what the connection guard does on Postgres or MySQL (late-statements.ts has the late writes themselves):
// inner transactions, the setups that it refuses, and correct programs that it must leave alone.
import { CompiledQuery, Kysely, type Logger, MysqlDialect, PostgresDialect } from 'kysely'
import { describe, expect, it, onTestFinished } from 'vitest'
import { deferred } from '../../../../src/core/deferred.js'
import { createLeases } from '../../../../src/index.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { BRANCH_FAILURE } from './callback-cases.js'
import type { LateStatementSubject } from './late-statements.js'
import { createLockWaitHelpers, insertNoteSql, makeUniqueGrant, uniqueName } from './lock-waits.js'
import { LATEST_FOLDER, loadOrms } from './opened-orm.js'

// biome-ignore lint/suspicious/noExplicitAny: a connection of either pg or mysql2
type Connection = any

export function defineGuardTests(engine: 'postgres' | 'mysql', subject: LateStatementSubject): void {
  const { fence } = subject
  const { hasNote, waitForRowLockWait } = createLockWaitHelpers(engine, subject)
  const runFenced = (work: (tx: Connection) => Promise<unknown>, grant = makeUniqueGrant()) =>
    fence.transaction(subject.pool() as never, grant, work)
  const borrow = (pool: Connection): Promise<Connection> => (engine === 'mysql' ? pool.getConnection() : pool.connect())

  describe('inside fence.transaction', () => {
    it('an inner transaction of Drizzle is rolled back with the fenced one', async () => {
      const id = uniqueName()
      const { drizzleOn } = await loadOrms()

      const transaction = runFenced(async (tx) => {
        await drizzleOn(engine, tx as never).transaction(async (_, write) => write(id))
        throw BRANCH_FAILURE
      })

      await expect(transaction).rejects.toBe(BRANCH_FAILURE)
      expect(await hasNote(id)).toBe(false)
    })

    it('a failed inner transaction of Drizzle undoes only its own writes', async () => {
      const [beforeId, undoneId, afterId] = [uniqueName(), uniqueName(), uniqueName()]
      const { drizzleOn } = await loadOrms()

      await runFenced(async (tx) => {
        const db = drizzleOn(engine, tx as never)
        await db.write(beforeId)
        const failing = db.transaction(async (_, write) => write(undoneId).then(() => Promise.reject(BRANCH_FAILURE)))
        await expect(failing).rejects.toBe(BRANCH_FAILURE)
        await db.transaction(async (_, write) => write(afterId))
      })

      expect(await Promise.all([beforeId, undoneId, afterId].map(hasNote))).toEqual([true, false, true])
    })

    it('an inner transaction with options rejects, and names the way out', async () => {
      await expect(runFenced((tx) => tx.query('start transaction read write'))).rejects.toThrow('without options')
    })

    it('an inner transaction that is left open fails the call, and stores nothing', async () => {
      const id = uniqueName()

      const transaction = runFenced((tx) => tx.query('begin').then(() => tx.query(insertNoteSql(id))))

      await expect(transaction).rejects.toThrow('inner transaction is still open')
      expect(await hasNote(id)).toBe(false)
    })

    it("Drizzle 1's drizzle(tx) uses the fenced connection instead of opening a pool", async () => {
      const { clientOfDrizzleOn } = await import(new URL('drizzle1.ts', LATEST_FOLDER).href)

      expect(await runFenced(async (tx) => clientOfDrizzleOn(engine, tx) === tx)).toBe(true)
    })
  })

  describe("on the application's own connection", () => {
    async function beginFenced(tx: Connection): Promise<void> {
      await tx.query('begin')
      await fence.admit(tx as never, makeUniqueGrant())
    }

    it.each(['commit', 'rollback'])('a write after an awaited %s is stored, and the guard is gone', async (end) => {
      const id = uniqueName()
      const tx: Connection = await subject.connect()
      const { query } = tx.connection?.promise ? tx.connection : tx

      await beginFenced(tx)
      await tx.query(end)
      await tx.query(insertNoteSql(id))

      expect(await hasNote(id)).toBe(true)
      expect((tx.connection?.promise ? tx.connection : tx).query).toBe(query)
    })

    it('statements that are not awaited before the release still commit in order', async () => {
      const ids = [uniqueName(), uniqueName()]
      const tx = await borrow(subject.pool())
      await beginFenced(tx)

      const sent = [...ids.map(insertNoteSql), 'commit'].map((sql) => tx.query(sql))
      tx.release()
      await Promise.all(sent)

      expect(await Promise.all(ids.map(hasNote))).toEqual([true, true])
    })

    it('during the rollback, a write rejects while another statement passes', async () => {
      const tx: Connection = await subject.connect()
      await beginFenced(tx)

      const outcomes = await Promise.allSettled(
        ['rollback', insertNoteSql(uniqueName()), 'select 1'].map((sql) => tx.query(sql)),
      )

      expect(outcomes.map(({ status }) => status)).toEqual(['fulfilled', 'rejected', 'fulfilled'])
    })

    it('a logger that wraps the connection during a transaction can write after its rollback', async () => {
      const id = uniqueName()
      const tx: Connection = await subject.connect()
      await beginFenced(tx)
      const connection = tx.connection?.promise ? tx.connection : tx
      const guardedQuery = connection.query
      connection.query = (...args: unknown[]) => guardedQuery.apply(connection, args)

      await tx.query('rollback')
      await tx.query(insertNoteSql(id))

      expect(await hasNote(id)).toBe(true)
    })

    it("the pool's next borrower can write after a rollback", async () => {
      const id = uniqueName()
      const pool: Connection = subject.pool()
      const tx = await borrow(pool)
      await beginFenced(tx)

      await tx.query('rollback')
      tx.release()
      await pool.query(insertNoteSql(id))

      expect(await hasNote(id)).toBe(true)
    })
  })

  describe('with an async subscriber of TypeORM', () => {
    async function openTypeorm(subscriber: object): Promise<Connection> {
      const { db, close } = await (await loadOrms()).TypeORM(subject.ormOptions())
      onTestFinished(async () => void (await close()))
      Object(db).subscribers.push(subscriber)
      return db
    }

    const runAdmitted = (db: Connection, work: (tx: Connection) => Promise<unknown>): Promise<unknown> =>
      db.transaction((tx: Connection) => fence.admit(tx as never, makeUniqueGrant()).then(() => work(tx)))

    it.each(['afterQuery', 'afterTransactionRollback'])('a write rejects while %s delays the release', async (hook) => {
      const id = uniqueName()
      const rolledBack = deferred()
      let lateWrite = Promise.resolve()
      const db = await openTypeorm({
        async [hook]({ query = 'ROLLBACK' }) {
          if (query !== 'ROLLBACK') return
          rolledBack.resolve()
          await lateWrite.catch(() => {})
        },
      })

      const transaction = runAdmitted(db, (tx) => {
        lateWrite = rolledBack.promise.then(() => tx.query(insertNoteSql(id)))
        return Promise.reject(BRANCH_FAILURE)
      })

      await expect(transaction).rejects.toBe(BRANCH_FAILURE)
      await expect(lateWrite).rejects.toThrow('transaction has ended')
      expect(await hasNote(id)).toBe(false)
    })

    it('a write rejects if beforeQuery delays it until after the release', async () => {
      const id = uniqueName()
      const released = deferred()
      let lateWrite = Promise.resolve()
      const db = await openTypeorm({
        beforeQuery: ({ query }: { query: string }) => (query.includes(id) ? released.promise : undefined),
      })

      const transaction = runAdmitted(db, (tx) => {
        lateWrite = tx.query(insertNoteSql(id))
        return Promise.reject(BRANCH_FAILURE)
      })
      await expect(transaction).rejects.toBe(BRANCH_FAILURE)
      released.resolve()

      await expect(lateWrite).rejects.toThrow('transaction has ended')
      expect(await hasNote(id)).toBe(false)
    })

    it("the subscriber's own write is stored, and so is one after an awaited rollback", async () => {
      const [auditId, noteId] = [uniqueName(), uniqueName()]
      const db = await openTypeorm({
        afterTransactionRollback: ({ manager }: Connection) => manager.query(insertNoteSql(auditId)),
      })
      const runner = db.createQueryRunner()

      await expect(runAdmitted(runner.manager, () => Promise.reject(BRANCH_FAILURE))).rejects.toBe(BRANCH_FAILURE)
      await runner.query(insertNoteSql(noteId)).finally(() => runner.release())

      expect(await Promise.all([auditId, noteId].map(hasNote))).toEqual([true, true])
    })

    it("a write that beforeQuery delays past a nested transaction's rollback is stored", async () => {
      const id = uniqueName()
      const rolledBack = deferred()
      const db = await openTypeorm({
        beforeQuery: ({ query }: { query: string }) => (query.includes(id) ? rolledBack.promise : undefined),
      })

      await runAdmitted(db, (tx) =>
        Promise.all([
          tx.query(insertNoteSql(id)),
          tx.transaction(() => Promise.reject(BRANCH_FAILURE)).catch(() => rolledBack.resolve()),
        ]),
      )

      expect(await hasNote(id)).toBe(true)
    })
  })

  function openKysely(log?: Logger): Kysely<unknown> {
    const pool = Object(subject.pool())
    const dialect = engine === 'mysql' ? new MysqlDialect({ pool: pool.pool }) : new PostgresDialect({ pool })
    return new Kysely({ dialect, ...(log && { log }) })
  }

  it("a write rejects if Kysely's logger delays the statement in front of it until after the rollback", async () => {
    const id = uniqueName()
    const [readIsLogged, rollbackIsLogged] = [deferred(), deferred()]
    const db = openKysely(async ({ query }) => {
      if (query.sql === 'rollback') rollbackIsLogged.resolve()
      if (query.sql !== 'select 1') return
      readIsLogged.resolve()
      await rollbackIsLogged.promise
      await hasNote(id) // A round trip, during which the rollback's result would reach Kysely.
    })
    let lateWrite = Promise.resolve<unknown>(undefined)

    const transaction = db.transaction().execute(async (tx) => {
      await fence.admit(tx as never, makeUniqueGrant())
      lateWrite = Promise.all(['select 1', insertNoteSql(id)].map((sql) => tx.executeQuery(CompiledQuery.raw(sql))))
      lateWrite.catch(() => {}) // It is checked below.
      await readIsLogged.promise
      throw BRANCH_FAILURE
    })
    await expect(transaction).rejects.toBe(BRANCH_FAILURE)

    // The error must be the guard's, because Kysely 0.28.11 would not reject this write itself.
    await expect(lateWrite).rejects.toThrow('the fenced transaction has ended')
    expect(await hasNote(id)).toBe(false)
  })

  it('admit rejects a transaction of a Kysely that keeps writing after its rollback', async () => {
    const db = openKysely()

    const admitting = db.transaction().execute((tx) => {
      // Before 0.28.11, a transaction has the same kind of executor as the main object.
      Object.assign(tx, { getExecutor: () => Object(db).getExecutor() })
      return fence.admit(tx as never, makeUniqueGrant())
    })

    await expect(admitting).rejects.toThrow('Kysely 0.28.11 or newer')
  })

  describe('requests that adopt one grant', () => {
    /** Returns the grants of two requests. The fence already has their token, so unadopted grants would share its lock. */
    async function adoptTwice(): Promise<[Grant, Grant]> {
      const leases = createLeases({ store: memoryStore(), ttlMs: 3_600_000 })
      onTestFinished(() => leases.close())
      const saved = (await leases.acquire(uniqueName(), { renew: false })).detach()
      await fence.transaction(subject.pool() as never, saved)
      const adopt = async () => (await leases.adopt({ ...saved })).detach()
      return [await adopt(), await adopt()]
    }

    const waitForFenceLockWait = () =>
      engine === 'mysql'
        ? waitForRowLockWait()
        : waitUntil(
            'a transaction waits',
            async () => (await subject.queryRows('select from pg_locks where not granted')).length > 0,
          )

    it.each([
      ['its grant', (grant: Grant) => grant],
      ['a copy of its grant', (grant: Grant) => ({ ...grant })],
    ])('take turns if each passes %s, so that the second sees the write of the first', async (_, pass) => {
      const id = uniqueName()
      const [firstGrant, secondGrant] = (await adoptTwice()).map(pass)
      const firstAdmitted = deferred()
      const second = firstAdmitted.promise.then(() => runFenced(() => hasNote(id), secondGrant))

      await runFenced(async (tx) => {
        firstAdmitted.resolve()
        await Promise.race([second, waitForFenceLockWait()])
        await tx.query(insertNoteSql(id))
      }, firstGrant)

      expect(await second).toBe(true)
    })

    it('reject one fence.transaction inside another instead of waiting forever', async () => {
      const [grant] = await adoptTwice()
      const pool = subject.pool() as never

      const nested = fence.transaction(pool, grant, () => fence.transaction(pool, grant))

      await expect(nested).rejects.toThrow('inside another one')
    })
  })
}
