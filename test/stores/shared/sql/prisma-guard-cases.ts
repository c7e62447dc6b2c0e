// Tests `guardPrisma` on a real Postgres or MySQL server: no write of a transaction may commit after its rollback, and
// Prisma's ordinary transactions must keep working.
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import type { LateStatementSubject } from './late-statements.js'
import { createLockWaitHelpers, insertNoteSql, isDeadlock, makeUniqueGrant, uniqueName } from './lock-waits.js'
import { loadOrms, PRISMA_TIMEOUT_MS } from './opened-orm.js'
import { NESTED_WRITE_TABLES, PRISMA_VERSIONS, type Prisma, runNestedWrite } from './prisma.js'

const PRISMA_CODES = { transactionClosed: 'P2028', deadlock: 'P2034', duplicateKey: 'P2002' }
const TRANSACTION_CLOSED_ERROR = { name: 'PrismaClientKnownRequestError', code: PRISMA_CODES.transactionClosed }
const MYSQL_DEADLOCK_CODE = '1213'

const createNote = (tx: Prisma, id: string): Promise<unknown> => tx.notes.create({ data: { id } })
const executeSql = (tx: Prisma, sql: string): Promise<unknown> => tx.$executeRawUnsafe(sql)
const catchError = (promise: Promise<unknown>) => promise.catch((error: unknown) => error)

/** Each nested write has its own token, which identifies its rows. */
let lastToken = 0

export function definePrismaGuardTests(engine: 'postgres' | 'mysql', subject: LateStatementSubject): void {
  const { hasNote, lockTable, beginHeavyTransaction, waitForRowLockWait, waitForSessionState } = createLockWaitHelpers(
    engine,
    subject,
  )
  /** Counts how many of the three parts of a nested write are stored. */
  const countStoredParts = async (token: number) =>
    (await subject.queryRows(`select 1 from writes where token = ${token}`)).length
  const runFenced = (db: Prisma, work: (tx: Prisma) => Promise<unknown>): Promise<unknown> =>
    db.$transaction((tx: never) => subject.fence.admit(tx, makeUniqueGrant()).then(() => work(tx)))

  beforeAll(async () => {
    for (const sql of NESTED_WRITE_TABLES[engine]) await subject.queryRows(sql)
  })

  describe.each(PRISMA_VERSIONS)('guardPrisma with %s', (version) => {
    let guarded: Prisma
    let unguarded: Prisma
    beforeAll(async () => {
      const openPrisma = (await loadOrms())[version]
      guarded = (await openPrisma({ ...subject.ormOptions(), poolSize: 1 })).db
      unguarded = (await openPrisma({ ...subject.ormOptions(), isUnguarded: true })).db
    })
    // The pool has one connection, so this hangs if a test has leaked it.
    afterEach(() => guarded.$transaction((tx: Prisma) => createNote(tx, uniqueName())))
    afterAll(() => Promise.all([guarded.$disconnect(), unguarded.$disconnect()]))

    /** Fires Prisma's timeout while a table lock blocks a nested write. Returns the number of parts that are stored. */
    async function timeOutNestedWrite(db: Prisma): Promise<number> {
      const setTimeoutSpy = vi.spyOn(globalThis, 'setTimeout')
      onTestFinished(() => setTimeoutSpy.mockRestore())
      const firePrismaTimeout = () =>
        setTimeoutSpy.mock.calls.findLast(([, delayMs]) => delayMs === PRISMA_TIMEOUT_MS)?.[0]()
      const token = ++lastToken
      const interruptAndUnlock = await lockTable('writes')

      const failure = catchError(db.$transaction((tx: Prisma) => runNestedWrite(tx, token)))
      await interruptAndUnlock(firePrismaTimeout)
      const error = await failure

      if (db === guarded) expect(error).toMatchObject(TRANSACTION_CLOSED_ERROR)
      return countStoredParts(token)
    }

    it('the rest of a nested write commits after the timeout, unless the guard rejects it with P2028', async () => {
      expect(await timeOutNestedWrite(unguarded)).toBe(3)
      expect(await timeOutNestedWrite(guarded)).toBe(0)
    })

    it('the rest of a nested write rejects after $disconnect()', async () => {
      const token = ++lastToken
      const interruptAndUnlock = await lockTable('writes')

      // Prisma disconnects while the nested write waits for the table.
      const failure = catchError(runFenced(guarded, (tx) => runNestedWrite(tx, token)))
      let disconnected: unknown
      await interruptAndUnlock(() => {
        disconnected = guarded.$disconnect()
      })
      await disconnected

      expect(await failure).toMatchObject(TRANSACTION_CLOSED_ERROR)
      expect(await countStoredParts(token)).toBe(0)
    })

    it('a nested write on an extended client and a batch transaction still commit with the guard', async () => {
      const token = ++lastToken
      const firstId = uniqueName()
      const secondId = uniqueName()

      await runNestedWrite(guarded.$extends({}), token)
      await guarded.$transaction([createNote(guarded, firstId), createNote(guarded, secondId)])

      expect(await countStoredParts(token)).toBe(3)
      expect(await hasNote(firstId)).toBe(true)
      expect(await hasNote(secondId)).toBe(true)
    })

    it.each(['rollback;', "ROLLBACK /*app='shop'*/"])(
      'a dry run that sends %j resolves, and a write after that rejects',
      async (rollbackSql) => {
        const id = uniqueName()

        await runFenced(guarded, async (tx) => {
          await createNote(tx, id)
          await executeSql(tx, rollbackSql)
          await expect(createNote(tx, id)).rejects.toMatchObject(TRANSACTION_CLOSED_ERROR)
        })

        expect(await hasNote(id)).toBe(false)
      },
    )

    it("a queued statement's error has the caller's stack, and a released transaction rejects statements", async () => {
      const originalLimit = Error.stackTraceLimit
      Error.stackTraceLimit = 100
      onTestFinished(() => void Object.assign(Error, { stackTraceLimit: originalLimit }))
      // Use the guarded adapter directly, as Prisma does.
      const connectedAdapter = await guarded._engineConfig.adapter.connect()
      const tx = await connectedAdapter.startTransaction()
      const send = (sql: string) => tx.executeRaw({ sql, args: [], argTypes: [] })
      async function chargeCustomer() {
        await send('select no_such_column')
      }

      // The guard queues the failing statement behind `select 1`.
      const [, error] = await Promise.all([send('select 1'), catchError(chargeCustomer())])
      await send('ROLLBACK')
      await tx.rollback()

      // The connection is back in the pool, where these statements could end another transaction.
      const transactionClosed = { code: PRISMA_CODES.transactionClosed }
      await expect(send('COMMIT')).rejects.toMatchObject(transactionClosed)
      if (version === 'Prisma 7') await expect(tx.rollbackToSavepoint('a')).rejects.toMatchObject(transactionClosed)
      else expect(tx.rollbackToSavepoint).toBeUndefined()
      await connectedAdapter.dispose()

      expect(Object(error).stack).toContain('chargeCustomer')
    })

    it('a rollback to a savepoint leaves the transaction open', async () => {
      const undoneId = uniqueName()
      const keptId = uniqueName()

      await runFenced(guarded, async (tx) => {
        if (version === 'Prisma 7') {
          // A nested transaction is a savepoint. The duplicate key rolls it back.
          const insertTwice = (inner: Prisma) => createNote(inner, undoneId).then(() => createNote(inner, undoneId))
          await catchError(tx.$transaction(insertTwice))
        } else for (const sql of ['SAVEPOINT a', insertNoteSql(undoneId), 'ROLLBACK TO a']) await executeSql(tx, sql)
        await createNote(tx, keptId)
      })

      expect(await hasNote(undoneId)).toBe(false)
      expect(await hasNote(keptId)).toBe(true)
    })

    it.each<[string, (tx: never) => unknown]>([
      ['admit', (tx) => subject.fence.admit(tx, makeUniqueGrant())],
      ['whileHeld', (tx) => subject.fence.whileHeld(tx, makeUniqueGrant())],
      [
        'onceInTransaction',
        (tx) => onceInTransaction(tx, subject.createRecords(), { key: 'k', fingerprint: 'f' }, () => 1),
      ],
    ])('%s rejects a client without the guard, and names guardPrisma', async (_, call) => {
      for (const db of [unguarded, unguarded.$extends({})])
        await expect(db.$transaction(async (tx: never) => call(tx))).rejects.toThrow('guardPrisma(adapter)')
    })

    it('admit accepts an extended client with the guard, also from another copy of Holdfast', async () => {
      vi.resetModules()
      const fence =
        engine === 'postgres'
          ? (await import('../../../../src/stores/postgres/fence/fence.js')).postgresFence()
          : (await import('../../../../src/stores/mysql/fence/fence.js')).mysqlFence()

      const admitting = guarded.$extends({}).$transaction((tx: never) => fence.admit(tx, makeUniqueGrant()))

      await expect(admitting).resolves.toBeUndefined()
    })

    if (engine === 'postgres') {
      it("the guard passes a transaction's isolation level to the server", async () => {
        const readLevel = (tx: Prisma) => tx.$queryRaw`select current_setting('transaction_isolation') as level`

        const rows = await guarded.$transaction(readLevel, { isolationLevel: 'Serializable' })

        expect(rows).toEqual([{ level: 'serializable' }])
      })
      return // The remaining tests are for MySQL.
    }

    /** Makes `tx` the victim of a deadlock, and catches the error. `tx` and a rival each ask for the other's row. */
    async function catchDeadlock(tx: Prisma): Promise<void> {
      const ownId = uniqueName()
      const rivalId = uniqueName()
      const rival = await beginHeavyTransaction(insertNoteSql(rivalId))
      await createNote(tx, ownId)

      const failure = catchError(createNote(tx, rivalId))
      await waitForRowLockWait()
      await rival.query(insertNoteSql(ownId))

      expect(await failure).toMatchObject({ code: PRISMA_CODES.deadlock })
      await rival.query('rollback')
    }

    it('without the guard, a nested write commits after a caught deadlock', async () => {
      const token = ++lastToken

      await unguarded.$transaction((tx: Prisma) => catchDeadlock(tx).then(() => runNestedWrite(tx, token)))

      expect(await countStoredParts(token)).toBe(3)
    })

    it('after a caught deadlock, the guard rejects writes and the commit, but allows cleanup statements', async () => {
      const token = ++lastToken
      const lockName = uniqueName()

      const commitError = await catchError(
        runFenced(guarded, async (tx) => {
          for (const sql of ['set foreign_key_checks = 0', `do get_lock('${lockName}', 0)`]) await executeSql(tx, sql)
          await catchDeadlock(tx)
          await expect(runNestedWrite(tx, token)).rejects.toMatchObject({ code: PRISMA_CODES.deadlock })
          for (const sql of ['set foreign_key_checks = 1', `do release_lock('${lockName}')`]) await executeSql(tx, sql)
        }),
      )

      expect(commitError).toMatchObject({ name: 'DriverAdapterError', cause: { originalCode: MYSQL_DEADLOCK_CODE } })
      expect(await countStoredParts(token)).toBe(0)
      // The pool has one connection, so this query runs in the session of the transaction.
      const selectIfCleanedUp = `select 1 from dual where @@foreign_key_checks and is_free_lock('${lockName}')`
      expect(await guarded.$queryRawUnsafe(selectIfCleanedUp)).toHaveLength(1)
    })

    it('a transaction still commits after a caught deadlock of named locks and a caught duplicate key', async () => {
      const ownName = uniqueName()
      const rivalName = uniqueName()
      const rival = await subject.connect()
      await rival.query(`do get_lock('${rivalName}', 0)`)

      await runFenced(guarded, async (tx) => {
        // Each session asks for the other's named lock. That deadlock rolls nothing back.
        await executeSql(tx, `do get_lock('${ownName}', 0)`)
        const rivalWait = rival.query(`select get_lock('${ownName}', 600)`)
        await waitForSessionState('User lock')
        await expect(executeSql(tx, `SELECT GET_LOCK('${rivalName}', 600)`)).rejects.toSatisfy(isDeadlock)
        await executeSql(tx, `do release_lock('${ownName}')`)
        await rivalWait

        await createNote(tx, ownName)
        await expect(createNote(tx, ownName)).rejects.toMatchObject({ code: PRISMA_CODES.duplicateKey })
      })

      expect(await hasNote(ownName)).toBe(true)
    })
  })
}
