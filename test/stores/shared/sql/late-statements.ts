// A write that runs after its transaction was rolled back would commit without the fence. These tests try such a late
// write with every supported driver and ORM, on Postgres or MySQL. It must not commit, except in the cases that the table
// "Writes after a rollback" in docs/guides/orms.md lists.
import { CompiledQuery, Kysely, MysqlDialect, PostgresDialect } from 'kysely'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { LockWaitMonitor } from '../../../../src/fence/wait-monitor.js'
import type { TransactionRecords } from '../../../../src/idempotency/contract.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { BRANCH_FAILURE, defineCallbackTests } from './callback-cases.js'
import {
  CALLBACK_OUTCOMES,
  type LateWriteOutcome,
  observeLateWrite,
  readGuide,
  readUnguardedCases,
} from './late-table.js'
import {
  createLockWaitHelpers,
  insertNoteSql,
  isDeadlock,
  makeUniqueGrant,
  type SqlConnector,
  uniqueName,
} from './lock-waits.js'
import {
  type AmbientLibraries,
  loadAmbientLibraries,
  loadCounters,
  loadOrms,
  type OrmName,
  type OrmOptions,
  PRISMA_TIMEOUT_MS,
} from './opened-orm.js'

type Write = (id: string) => PromiseLike<unknown>

/** One way to run a fenced transaction. `write` inserts a row into `notes`. */
export interface FencedRunner {
  runFenced(grant: Grant, work: (write: Write, tx: unknown) => Promise<unknown>): Promise<unknown>
  close?(): unknown
}

export interface LateStatementSubject extends SqlConnector {
  ormOptions(): OrmOptions
  readonly fence: {
    admit(tx: never, grant: Grant): Promise<void>
    whileHeld(tx: never, grant: Grant): Promise<void>
    transaction(pool: never, grant: Grant, work?: (tx: never) => Promise<unknown>): Promise<unknown>
  }
  createRecords(): TransactionRecords<never>
  /** A pool of pg or mysql2. */
  pool(): unknown
  readonly postgresJs?: Record<'transaction' | 'admit', Record<string, () => FencedRunner>>
  /** The journal's `save` and `delete`, which borrow a connection as `fence.transaction` does. */
  readonly journal?: Record<string, () => FencedRunner>
}

/** Starts `write` immediately. Some ORMs send a statement only when its `then` is called. */
const startWrite = (write: Write, id: string) => Promise.resolve(write(id))

/** One call that Prisma sends as a SELECT and an INSERT. */
const prismaUpsert = (tx: unknown, id: string): Promise<unknown> =>
  Promise.resolve(Object(tx).notes.upsert({ where: { id: 'none' }, create: { id }, update: {} }))

export function defineLateStatementTests(engine: 'postgres' | 'mysql', subject: LateStatementSubject): void {
  const { fence } = subject
  const { hasNote, lockTable, beginHeavyTransaction, waitForRowLockWait } = createLockWaitHelpers(engine, subject)

  /** The ORM opens the transaction, and calls `fence.admit` in it. */
  const ormRunner = (name: OrmName) => async (): Promise<FencedRunner> => {
    const { transaction, close } = await (await loadOrms())[name](subject.ormOptions())
    return {
      runFenced: (grant, work) =>
        transaction((tx, write) => fence.admit(tx as never, grant).then(() => work(write, tx))),
      close,
    }
  }

  /** The library opens an ambient transaction, which writes join without being given a `tx`. */
  const ambientRunner = (name: keyof AmbientLibraries) => async (): Promise<FencedRunner> => {
    const libraries = await loadAmbientLibraries()
    const noCacheAdapters = new Proxy({}, { get: () => () => undefined }) as never
    const library = await libraries[name](subject.ormOptions().url, noCacheAdapters)
    const { transactional, tx, query, write = query, close } = library
    return {
      runFenced: (grant, work) =>
        transactional(() => fence.admit(tx() as never, grant).then(() => work((id) => write(insertNoteSql(id)), tx()))),
      close,
    }
  }

  const fenceTransactionRunner = (createWrite: (tx: never) => Write) => (): FencedRunner => ({
    runFenced: (grant, work) => fence.transaction(subject.pool() as never, grant, (tx) => work(createWrite(tx), tx)),
  })

  /** Loads the ORMs first. Inside the transaction, a slow import would exceed the fence's limit for idle time. */
  const drizzleInFenceRunner = async (): Promise<FencedRunner> => {
    const { drizzleOn } = await loadOrms()
    return fenceTransactionRunner((tx) => drizzleOn(engine, tx).write)()
  }

  /** The application sends BEGIN and COMMIT itself, through pg or mysql2. */
  const plainDriverRunner =
    ({ releases }: { releases: boolean }) =>
    (): FencedRunner => ({
      async runFenced(grant, work) {
        const pool = Object(subject.pool())
        const tx = releases
          ? await (engine === 'mysql' ? pool.getConnection() : pool.connect())
          : await subject.connect()
        await tx.query('begin')
        try {
          await fence.admit(tx as never, grant)
          await work((id) => tx.query(insertNoteSql(id)), tx)
          await tx.query('commit')
        } catch (error) {
          await tx.query('rollback')
          throw error
        } finally {
          if (releases) tx.release()
        }
      },
    })

  /** Uses the root package's Kysely, which stays on 0.28.19, because 0.28.21 rejects writes during a rollback. */
  const olderKyselyRunner = (): FencedRunner => ({
    runFenced(grant, work) {
      const pool = Object(subject.pool())
      const dialect = engine === 'mysql' ? new MysqlDialect({ pool: pool.pool }) : new PostgresDialect({ pool })
      return new Kysely({ dialect }).transaction().execute(async (tx) => {
        await fence.admit(tx as never, grant)
        return work((id) => tx.executeQuery(CompiledQuery.raw(insertNoteSql(id))), tx)
      })
    },
  })

  const driverName = engine === 'mysql' ? 'mysql2' : 'pg'
  type Runners = Record<string, () => FencedRunner | Promise<FencedRunner>>

  /** A write that is queued behind a deadlock resolves, in a transaction that is never committed. */
  const lendingRunners: Runners = {
    [`fence.transaction on ${driverName}`]: fenceTransactionRunner((tx) => (id) => Object(tx).query(insertNoteSql(id))),
    'drizzle({ client }) in fence.transaction': drizzleInFenceRunner,
    ...subject.postgresJs?.transaction,
    ...subject.journal,
  }

  const guardedRunners: Runners = {
    ...lendingRunners,
    [`${driverName} with admit`]: plainDriverRunner({ releases: true }),
    ...subject.postgresJs?.admit,
    ...(engine === 'postgres' && {
      'Drizzle on postgres.js 4': ormRunner('Drizzle on postgres.js 4'),
    }),
    'Prisma 6': ormRunner('Prisma'),
    'Prisma 7': ormRunner('Prisma 7'),
    Drizzle: ormRunner('Drizzle'),
    'Drizzle 1': ormRunner('Drizzle 1'),
    TypeORM: ormRunner('TypeORM'),
    Sequelize: ormRunner('Sequelize'),
    Knex: ormRunner('Knex'),
    'Kysely 0.28': olderKyselyRunner,
    Kysely: ormRunner('Kysely'),
    MikroORM: ormRunner('MikroORM'),
    "MikroORM's orm.em": ambientRunner('MikroORM'),
  }

  // By the rows of the guide's table. The ambient libraries come last, because they patch the classes of their ORMs.
  const unguardedRunnersByRow: Record<string, Runners> = {
    'A connection that you still hold': {
      [`an unreleased ${driverName} connection`]: plainDriverRunner({ releases: false }),
    },
    'Prisma 8': engine === 'postgres' ? { 'Prisma 8': ormRunner('Prisma 8') } : {},
    "typeorm-transactional, nestjs-cls, Sequelize's CLS": {
      'typeorm-transactional': ambientRunner('typeorm-transactional'),
      'nestjs-cls with TypeORM': ambientRunner('nestjs-cls'),
      'nestjs-cls with Prisma': ambientRunner('nestjs-cls with Prisma'),
      'nestjs-cls with Drizzle': ambientRunner('nestjs-cls with Drizzle'),
      "Sequelize's CLS": ambientRunner('Sequelize'),
    },
  }

  /**
   * A table lock blocks the first statement of `branch`, and meanwhile a parallel branch fails. The ROLLBACK therefore
   * comes before the second statement of `branch`, which writes the row `id`.
   */
  async function writeDuringRollback(
    runner: FencedRunner,
    branch: (write: Write, tx: unknown, id: string) => Promise<unknown>,
  ): Promise<LateWriteOutcome> {
    const id = uniqueName()
    const interruptAndUnlock = await lockTable('notes')
    let lateWrite = Promise.resolve<unknown>(undefined)
    let unlocked = Promise.resolve()

    const transaction = runner.runFenced(makeUniqueGrant(), (write, tx) => {
      lateWrite = branch(write, tx, id)
      const failingBranch = new Promise((_, reject) => {
        unlocked = interruptAndUnlock(() => reject(BRANCH_FAILURE))
      })
      return Promise.all([lateWrite, failingBranch])
    })
    await expect(transaction).rejects.toBe(BRANCH_FAILURE)
    await unlocked

    return observeLateWrite(lateWrite, () => hasNote(id))
  }

  const twoWrites = (write: Write, _: unknown, id: string) => startWrite(write, uniqueName()).then(() => write(id))

  /** One branch fails, and the other writes once the transaction's call has rejected. */
  async function writeAfterRollback(runner: FencedRunner): Promise<LateWriteOutcome> {
    const id = uniqueName()
    let lateWrite = Promise.resolve<unknown>(undefined)

    const transaction: Promise<unknown> = runner.runFenced(makeUniqueGrant(), (write) => {
      lateWrite = transaction.catch(() => write(id))
      return Promise.all([lateWrite, Promise.reject(BRANCH_FAILURE)])
    })
    await expect(transaction).rejects.toBe(BRANCH_FAILURE)

    return observeLateWrite(lateWrite, () => hasNote(id))
  }

  /** One branch fails some microtasks after the other has begun a write. Tries each delay until that write commits. */
  async function writeJustBeforeRollback(runner: FencedRunner): Promise<LateWriteOutcome> {
    for (let microtasks = 0; microtasks < 300; microtasks++) {
      const id = uniqueName()
      let lateWrite = Promise.resolve<unknown>(undefined)

      const transaction = runner.runFenced(makeUniqueGrant(), async (write) => {
        lateWrite = startWrite(write, id).catch(() => {})
        for (let i = 0; i < microtasks; i++) await undefined
        throw BRANCH_FAILURE
      })
      await expect(transaction).rejects.toBe(BRANCH_FAILURE)

      if ((await observeLateWrite(lateWrite, () => hasNote(id))) === 'commits') return 'commits'
    }
    return 'rejects'
  }

  /**
   * The transaction waits for a row of a rival transaction, with the late write queued behind that statement. Then the
   * rival asks for one of the transaction's rows, and the deadlock rolls it back. The callback does not catch the error.
   */
  async function writeBehindDeadlock(runner: FencedRunner): Promise<LateWriteOutcome> {
    const ownId = uniqueName()
    const rivalId = uniqueName()
    const lateId = uniqueName()
    const rival = await beginHeavyTransaction(insertNoteSql(rivalId))
    let lateWrite = Promise.resolve<unknown>(undefined)
    let rivalWrite = lateWrite

    const transaction = runner.runFenced(makeUniqueGrant(), async (write) => {
      await write(ownId)
      const blockedWrite = startWrite(write, rivalId)
      await waitForRowLockWait()
      lateWrite = startWrite(write, lateId)
      rivalWrite = rival.query(insertNoteSql(ownId))
      return Promise.all([blockedWrite, lateWrite])
    })
    await expect(transaction).rejects.toSatisfy(isDeadlock)
    await rivalWrite
    await rival.query('rollback')

    return observeLateWrite(lateWrite, () => hasNote(lateId))
  }

  it('the table "Writes after a rollback" lists exactly the cases in which a late write can commit', () => {
    expect(readUnguardedCases().sort()).toEqual(Object.keys(unguardedRunnersByRow).sort())
  })

  it("every entry of CALLBACK_OUTCOMES for this database's drivers has a test", () => {
    const driverPattern = engine === 'mysql' ? / on mysql2/ : / on (pg|postgres)/
    const callbackNames = Object.keys(CALLBACK_OUTCOMES).filter((name) => driverPattern.test(name))

    expect(Object.keys(lendingRunners)).toEqual(expect.arrayContaining(callbackNames))
  })

  for (const runners of [guardedRunners, ...Object.values(unguardedRunnersByRow)]) {
    describe.each(Object.entries(runners))('%s', (name, createRunner) => {
      let runner: FencedRunner
      beforeAll(async () => {
        runner = await createRunner()
      })
      afterAll(() => runner?.close?.())

      const branchOutcome = runners === guardedRunners ? 'rejects' : 'commits'
      it(`${name} ${branchOutcome} a write from a parallel branch that outlives the transaction`, async () => {
        const outcomes = [await writeDuringRollback(runner, twoWrites), await writeAfterRollback(runner)]

        // Prisma rejects a call that begins after the rollback, so only a call that has already begun can commit.
        if (/^Prisma [67]/.test(name)) {
          expect(outcomes).toEqual(['rejects', 'rejects'])
          outcomes.push(await writeDuringRollback(runner, (_, tx, id) => prismaUpsert(tx, id)))
        }
        if (name === 'Prisma 8') {
          expect(outcomes).toEqual(['rejects', 'rejects'])
          outcomes.push(await writeJustBeforeRollback(runner))
        }

        // On pg, the journal closes the connection, but a statement behind the rollback may reach it first.
        if (/journal.* on pg/.test(name)) expect(outcomes.shift()).not.toBe('commits')
        if (branchOutcome === 'commits') expect(outcomes).toContain('commits')
        else expect(new Set(outcomes)).toEqual(new Set([branchOutcome]))
      })

      defineCallbackTests(name, (work) => runner.runFenced(makeUniqueGrant(), async (_, tx) => work(tx)), hasNote)

      if (engine === 'mysql') {
        const deadlockOutcome = name in lendingRunners ? 'rolls back' : 'rejects'
        it(`${name} ${deadlockOutcome} a write that is queued behind a deadlock`, async () => {
          expect(await writeBehindDeadlock(runner)).toBe(deadlockOutcome)
        })
      }

      if (name === 'nestjs-cls with Prisma') {
        it(`${name} rejects a late write through a txHost.tx that was read once`, async () => {
          const savedTxRunner: FencedRunner = {
            runFenced: (grant, work) => runner.runFenced(grant, (_, tx) => work((id) => prismaUpsert(tx, id), tx)),
          }

          expect(await writeDuringRollback(savedTxRunner, twoWrites)).toBe('rejects')
          expect(await writeAfterRollback(savedTxRunner)).toBe('rejects')
        })
      }

      if (/^Prisma [67]/.test(name)) {
        it(`${name} rejects the rest of a call that its timeout interrupts`, async () => {
          const setTimeoutSpy = vi.spyOn(globalThis, 'setTimeout')
          onTestFinished(() => setTimeoutSpy.mockRestore())
          const firePrismaTimeout = () =>
            setTimeoutSpy.mock.calls.findLast(([, delayMs]) => delayMs === PRISMA_TIMEOUT_MS)?.[0]()
          const id = uniqueName()
          const interruptAndUnlock = await lockTable('notes')

          // The transaction times out while the upsert's SELECT waits for the table, and so before its INSERT.
          const transaction = runner.runFenced(makeUniqueGrant(), (_, tx) => prismaUpsert(tx, id))
          const rejected = expect(transaction).rejects.toMatchObject({ code: 'P2028' }) // "Transaction already closed"
          await interruptAndUnlock(firePrismaTimeout)
          await rejected

          expect(await hasNote(id)).toBe(false)
        })
      }
    })
  }

  it("the timeout of the guide's Prisma example outlasts the wait for a frozen holder", () => {
    const documentedTimeoutMs = Number(/\btimeout: ([\d_]+)/.exec(readGuide('prisma.md'))?.[1]?.replaceAll('_', ''))

    expect(documentedTimeoutMs).toBeGreaterThan(new LockWaitMonitor().idleLimitMs)
  })

  if (engine === 'postgres') {
    it('Drizzle on postgres.js 3 rejects a write after the rollback, and never sends one during it', async () => {
      const runner = await ormRunner('Drizzle on postgres.js')()
      const id = uniqueName()
      const onSettled = vi.fn()

      // The second write is not awaited, because it never settles.
      await writeDuringRollback(runner, async (write) => {
        await write(uniqueName())
        startWrite(write, id).then(onSettled, onSettled)
      })

      expect(await writeAfterRollback(runner)).toBe('rejects')
      expect(await hasNote(id)).toBe(false)
      expect(onSettled).not.toHaveBeenCalled()
      await runner.close?.()
    })
    return // The remaining tests are for MySQL.
  }

  it.each([
    ['resolves if the application gives up', false],
    ['rejects once a write was refused', true],
  ])('after a caught deadlock, the commit stores nothing, and %s', async (_, writesAgain) => {
    const [ownId, rivalId] = [uniqueName(), uniqueName()]
    const rival = await beginHeavyTransaction(insertNoteSql(rivalId))

    const outcome = await plainDriverRunner({ releases: true })()
      .runFenced(makeUniqueGrant(), async (write) => {
        await write(ownId)
        const rivalWrite = waitForRowLockWait().then(() => rival.query(insertNoteSql(ownId)))
        await expect(write(rivalId)).rejects.toSatisfy(isDeadlock)
        await rivalWrite
        if (writesAgain) await startWrite(write, uniqueName()).catch(() => {})
      })
      .catch((error: unknown) => error)
    await rival.query('rollback')

    expect(outcome).toSatisfy(writesAgain ? isDeadlock : (error) => error === undefined)
    expect(await hasNote(ownId)).toBe(false)
  })

  it('prepared statements of mysql2 that are queued behind the rollback settle, and store nothing', async () => {
    const runner = fenceTransactionRunner((tx) => (id) => Object(tx).query(insertNoteSql(id)))()

    const outcome = await writeDuringRollback(runner, async (_, tx, id) => {
      const statement = await Object(tx).prepare('insert into notes values (?)')
      await Promise.allSettled([id, id, id].map((value) => statement.execute([value])))
    })

    expect(outcome).toBe('rolls back')
  })

  it.each([
    ['several entities', false],
    ['one entity with cascades', true],
  ])("TypeORM's save of %s rejects the rows that are queued behind a deadlock", async (_, cascades) => {
    await subject.queryRows('drop table if exists counters, panels')
    await subject.queryRows('create table panels as select 1 as id')
    await subject.queryRows('create table counters (id int primary key, n int, panelId int default 1)')
    await subject.queryRows('insert into counters (id, n) values (1, 0), (2, 0), (3, 0)')
    const rival = await beginHeavyTransaction('update counters set n = 9 where id = 2')
    const { saveAll } = await loadCounters()

    // `save` updates row 1 and waits for row 2, with row 3 queued. The rival then asks for row 1, which deadlocks.
    const saving = saveAll(subject.ormOptions().url, [1, 2, 3], { cascades }, (tx) =>
      fence.admit(tx as never, makeUniqueGrant()),
    )
    const rejected = expect(saving).rejects.toSatisfy(isDeadlock)
    await waitForRowLockWait()
    await rival.query('update counters set n = 9 where id = 1')
    await rejected
    await rival.query('rollback')

    expect(await subject.queryRows('select id from counters where n = 1')).toEqual([])
  })
}
