// `guardPrisma` on a real server: no write outlives a rollback, and Prisma's ordinary transactions keep working.
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { captureWarnings } from '../../../core/capture-warnings.js'
import type { LateStatementSubject } from './late-statements.js'
import { createLockWaitHelpers, insertNoteSql, isDeadlock, makeUniqueGrant, uniqueName } from './lock-waits.js'
import { loadOrms, PRISMA_TIMEOUT_MS } from './opened-orm.js'
import { NESTED_WRITE_TABLES, PRISMA_VERSIONS, type Prisma, runNestedWrite } from './prisma.js'

const CLOSED = { name: 'PrismaClientKnownRequestError', code: 'P2028' }
const write = (tx: Prisma, id: string): Promise<unknown> => tx.notes.create({ data: { id } })
const run = (tx: Prisma, sql: string): Promise<unknown> => tx.$executeRawUnsafe(sql)
const errorOf = (promise: Promise<unknown>) => promise.catch((error: unknown) => error)
let tokens = 0

export function definePrismaGuardTests(engine: 'postgres' | 'mysql', subject: LateStatementSubject): void {
  const {
    hasNote: has,
    lockTable,
    beginHeavyTransaction: heavyRival,
    waitForRowLockWait: statementWaits,
    sessionIs,
  } = createLockWaitHelpers(engine, subject)
  const partsOf = async (token: number) =>
    (await subject.queryRows(`select 1 from writes where token = ${token}`)).length
  const fenced = (db: Prisma, work: (tx: Prisma) => Promise<unknown>): Promise<unknown> =>
    db.$transaction((tx: never) => subject.fence.admit(tx, makeUniqueGrant()).then(() => work(tx)))

  beforeAll(async () => {
    for (const sql of NESTED_WRITE_TABLES[engine]) await subject.queryRows(sql)
  })

  describe.each(PRISMA_VERSIONS)('guardPrisma with %s', (name) => {
    let guarded: Prisma
    let unguarded: Prisma
    beforeAll(async () => {
      const open = (await loadOrms())[name]
      guarded = (await open({ ...subject.ormOptions(), poolSize: 1 })).db
      unguarded = (await open({ ...subject.ormOptions(), isUnguarded: true })).db
    })
    // The pool has one connection, so this hangs if a test has leaked it.
    afterEach(() => guarded.$transaction((tx: Prisma) => write(tx, uniqueName())))
    afterAll(() => Promise.all([guarded.$disconnect(), unguarded.$disconnect()]))

    async function timeOutNestedWrite(db: Prisma): Promise<number> {
      const timers = vi.spyOn(globalThis, 'setTimeout')
      onTestFinished(() => timers.mockRestore())
      const [token, whileBlocked] = [++tokens, await lockTable('writes')]
      const failed = errorOf(fenced(db, (tx) => runNestedWrite(tx, token)))
      await whileBlocked(() => timers.mock.calls.findLast(([, ms]) => ms === PRISMA_TIMEOUT_MS)?.[0]())
      const error = await failed
      if (db === guarded) expect(error).toMatchObject(CLOSED)
      return partsOf(token)
    }

    it('the rest of a nested write commits after the timeout, unless the guard rejects it with P2028', async () => {
      expect(await timeOutNestedWrite(unguarded)).toBe(3)
      expect(await timeOutNestedWrite(guarded)).toBe(0)
    })

    it('the rest of a nested write rejects after $disconnect()', async () => {
      const [token, whileBlocked] = [++tokens, await lockTable('writes')]
      const failed = errorOf(fenced(guarded, (tx) => runNestedWrite(tx, token)))
      let disconnected: unknown
      await whileBlocked(() => {
        disconnected = guarded.$disconnect()
      })
      await disconnected
      expect([await failed, await partsOf(token)]).toMatchObject([CLOSED, 0])
    })

    it('nested writes, batches and extensions commit', async () => {
      const [token, first, second] = [++tokens, uniqueName(), uniqueName()]
      await runNestedWrite(guarded.$extends({}), token)
      await guarded.$transaction([write(guarded, first), write(guarded, second)])
      expect([await partsOf(token), await has(first), await has(second)]).toEqual([3, true, true])
    })

    it.each(['rollback;', "ROLLBACK /*app='shop'*/"])(
      'a dry run that sends %j resolves, and a write after that rejects',
      async (sql) => {
        const id = uniqueName()
        await fenced(guarded, async (tx) => {
          await write(tx, id)
          await run(tx, sql)
          await expect(write(tx, id)).rejects.toMatchObject(CLOSED)
        })
        expect(await has(id)).toBe(false)
      },
    )

    it("the stack of a queued statement's error has the application's frames", async () => {
      const limit = Error.stackTraceLimit
      Error.stackTraceLimit = 100
      onTestFinished(() => void Object.assign(Error, { stackTraceLimit: limit }))
      const connected = await guarded._engineConfig.adapter.connect()
      const tx = await connected.startTransaction()
      const send = (sql: string) => tx.executeRaw({ sql, args: [], argTypes: [] })
      async function chargeCustomer() {
        await send('select no_such_column')
      }
      const [, error] = await Promise.all([send('select 1'), errorOf(chargeCustomer())])
      await send('ROLLBACK')
      await tx.rollback()
      // The connection is back in the pool, where this could end another transaction.
      await expect(send('COMMIT')).rejects.toMatchObject({ code: 'P2028' })
      if (name === 'Prisma 7') await expect(tx.rollbackToSavepoint('a')).rejects.toMatchObject({ code: 'P2028' })
      else expect(tx.rollbackToSavepoint).toBeUndefined()
      await connected.dispose()
      expect(Object(error).stack).toContain('chargeCustomer')
    })

    it('a rollback to a savepoint leaves the transaction open', async () => {
      const [undone, kept] = [uniqueName(), uniqueName()]
      await fenced(guarded, async (tx) => {
        if (name === 'Prisma 7') {
          await errorOf(tx.$transaction((inner: Prisma) => write(inner, undone).then(() => write(inner, undone))))
        } else for (const sql of ['SAVEPOINT a', insertNoteSql(undone), 'ROLLBACK TO a']) await run(tx, sql)
        await write(tx, kept)
      })
      expect([await has(undone), await has(kept)]).toEqual([false, true])
    })

    it.each(['admit', 'whileHeld'])('%s warns once, and only about a client without the guard', async (method) => {
      vi.resetModules() // This copy of Holdfast has not warned yet, and has not created the guard.
      const fence: Prisma =
        engine === 'postgres'
          ? (await import('../../../../src/stores/postgres/fence/fence.js')).postgresFence()
          : (await import('../../../../src/stores/mysql/fence/fence.js')).mysqlFence()
      const [printed, counts] = [captureWarnings(), [] as number[]]
      for (const db of [guarded, guarded.$extends({}), unguarded.$extends({}), unguarded]) {
        await errorOf(db.$transaction((tx: Prisma) => fence[method](tx, makeUniqueGrant())))
        counts.push(printed.filter((text) => /^HOLDFAST_UNGUARDED_PRISMA: .*guardPrisma/.test(text)).length)
      }
      expect(counts).toEqual([0, 0, 1, 1])
    })

    if (engine === 'postgres') {
      it('the isolation level reaches the server', async () => {
        const read = (tx: Prisma) => tx.$queryRaw`select current_setting('transaction_isolation') as level`
        expect(await guarded.$transaction(read, { isolationLevel: 'Serializable' })).toEqual([
          { level: 'serializable' },
        ])
      })
      return
    }

    /** Makes `tx` the victim of a deadlock, and catches the error. */
    async function catchDeadlock(tx: Prisma): Promise<void> {
      const [mine, theirs] = [uniqueName(), uniqueName()]
      const rival = await heavyRival(insertNoteSql(theirs))
      await write(tx, mine)
      const failed = errorOf(write(tx, theirs))
      await statementWaits()
      await rival.query(insertNoteSql(mine))
      expect(await failed).toMatchObject({ code: 'P2034' })
      await rival.query('rollback')
    }

    it('after a caught deadlock, a nested write commits without the guard', async () => {
      const token = ++tokens
      await fenced(unguarded, (tx) => catchDeadlock(tx).then(() => runNestedWrite(tx, token)))
      expect(await partsOf(token)).toBe(3)
    })

    it('after a caught deadlock, writes and the commit reject, and the clean-up passes', async () => {
      const [token, lock] = [++tokens, uniqueName()]
      const error = await errorOf(
        fenced(guarded, async (tx) => {
          for (const sql of ['set foreign_key_checks = 0', `do get_lock('${lock}', 0)`]) await run(tx, sql)
          await catchDeadlock(tx)
          await expect(runNestedWrite(tx, token)).rejects.toMatchObject({ code: 'P2034' })
          for (const sql of ['set foreign_key_checks = 1', `do release_lock('${lock}')`]) await run(tx, sql)
        }),
      )
      expect(error).toMatchObject({ name: 'DriverAdapterError', cause: { originalCode: '1213' } })
      expect(await partsOf(token)).toBe(0)
      const isClean = `select 1 from dual where @@foreign_key_checks and is_free_lock('${lock}')`
      expect(await guarded.$queryRawUnsafe(isClean)).toHaveLength(1)
    })

    it('a transaction commits after a caught deadlock of named locks, or a duplicate key', async () => {
      const [mine, theirs, rival] = [uniqueName(), uniqueName(), await subject.connect()]
      await rival.query(`do get_lock('${theirs}', 0)`)
      await fenced(guarded, async (tx) => {
        await run(tx, `do get_lock('${mine}', 0)`)
        const crossing = rival.query(`select get_lock('${mine}', 600)`)
        await sessionIs('User lock')
        await expect(run(tx, `SELECT GET_LOCK('${theirs}', 600)`)).rejects.toSatisfy(isDeadlock)
        await run(tx, `do release_lock('${mine}')`)
        await crossing
        await write(tx, mine)
        await expect(write(tx, mine)).rejects.toMatchObject({ code: 'P2002' })
      })
      expect(await has(mine)).toBe(true)
    })
  })
}
