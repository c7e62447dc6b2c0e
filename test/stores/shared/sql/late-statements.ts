// Checks each cell of the table "Writes after a rollback" in docs/guides/orms.md, for Postgres or MySQL.
import { CompiledQuery, Kysely, MysqlDialect, PostgresDialect } from 'kysely'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { LockWaitMonitor } from '../../../../src/fence/wait-monitor.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { BRANCH_FAILURE, defineCallbackTests } from './callback-cases.js'
import {
  CALLBACK_OUTCOMES,
  type LateWriteOutcome,
  observeLateWrite,
  readGuide,
  readLateWriteTable,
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
    transaction(pool: never, grant: Grant, work: (tx: never) => Promise<unknown>): Promise<unknown>
  }
  /** A pool of pg or mysql2. */
  pool(): unknown
  readonly postgresJs?: Record<'transaction' | 'admit', Record<string, () => FencedRunner>>
  /** The journal's `save` and `delete`, which borrow a connection as `fence.transaction` does. */
  readonly journal?: Record<string, () => FencedRunner>
}

/** Runs `write` immediately, although the statements of some ORMs wait for their `then`. */
const send = (write: Write, id: string) => Promise.resolve(write(id))

/** One call that Prisma sends as a SELECT and an INSERT. */
const upsert = (tx: unknown, id: string): Promise<unknown> =>
  Promise.resolve(Object(tx).notes.upsert({ where: { id: 'none' }, create: { id }, update: {} }))

export function defineLateStatementTests(engine: 'postgres' | 'mysql', subject: LateStatementSubject): void {
  const { fence } = subject
  const {
    hasNote: has,
    lockTable,
    beginHeavyTransaction: heavyRival,
    waitForRowLockWait: statementWaits,
  } = createLockWaitHelpers(engine, subject)

  const orm =
    (name: OrmName, isUnguarded = false) =>
    async (): Promise<FencedRunner> => {
      const { transaction, close } = await (await loadOrms())[name]({ ...subject.ormOptions(), isUnguarded })
      return {
        runFenced: (grant, work) =>
          transaction((tx, write) => fence.admit(tx as never, grant).then(() => work(write, tx))),
        close,
      }
    }

  const ambient = (name: keyof AmbientLibraries) => async (): Promise<FencedRunner> => {
    const libraries = await loadAmbientLibraries()
    const noRecipes = new Proxy({}, { get: () => () => undefined }) as never
    const {
      transactional,
      tx,
      query,
      write = query,
      close,
    } = await libraries[name](subject.ormOptions().url, noRecipes)
    return {
      runFenced: (grant, work) =>
        transactional(() => fence.admit(tx() as never, grant).then(() => work((id) => write(insertNoteSql(id)), tx()))),
      close,
    }
  }

  const inFence = (writeOn: (tx: never) => Write) => (): FencedRunner => ({
    runFenced: (grant, work) => fence.transaction(subject.pool() as never, grant, (tx) => work(writeOn(tx), tx)),
  })

  /** Loads the ORMs first. Inside the transaction, a slow import would exceed the fence's limit for idle time. */
  const drizzleInFence = async (): Promise<FencedRunner> => {
    const { drizzleOn } = await loadOrms()
    return inFence((tx) => drizzleOn(engine, tx).write)()
  }

  const driver = (): FencedRunner => ({
    async runFenced(grant, work) {
      const tx = await subject.connect()
      await tx.query('begin')
      try {
        await fence.admit(tx as never, grant)
        await work((id) => tx.query(insertNoteSql(id)), tx)
        await tx.query('commit')
      } catch (error) {
        await tx.query('rollback')
        throw error
      }
    },
  })

  /** The Kysely of the root package, which is older than that of test/clients/orms. */
  const olderKysely = (): FencedRunner => ({
    runFenced(grant, work) {
      const pool = Object(subject.pool())
      const dialect = engine === 'mysql' ? new MysqlDialect({ pool: pool.pool }) : new PostgresDialect({ pool })
      return new Kysely({ dialect }).transaction().execute(async (tx) => {
        await fence.admit(tx as never, grant)
        return work((id) => tx.executeQuery(CompiledQuery.raw(insertNoteSql(id))), tx)
      })
    },
  })

  const onNewerKysely = { Kysely: orm('Kysely'), MikroORM: orm('MikroORM'), "MikroORM's orm.em": ambient('MikroORM') }

  // The ambient libraries come last, because they patch the classes of their ORMs.
  const rows: Record<string, Record<string, () => FencedRunner | Promise<FencedRunner>>> = {
    'fence.transaction, also with drizzle({ client })': {
      [`fence.transaction on ${engine === 'mysql' ? 'mysql2' : 'pg'}`]: inFence(
        (tx) => (id) => Object(tx).query(insertNoteSql(id)),
      ),
      'drizzle(tx) in fence.transaction': drizzleInFence,
      ...subject.postgresJs?.transaction,
      ...subject.journal,
    },
    'pg, mysql2': { 'the driver with admit': driver },
    'Prisma 8': engine === 'postgres' ? { 'Prisma 8': orm('Prisma 8') } : {},
    'Prisma 6 and 7 with guardPrisma': { 'Prisma 6': orm('Prisma'), 'Prisma 7': orm('Prisma 7') },
    'Prisma 6 and 7 without guardPrisma': {
      'unguarded Prisma 6': orm('Prisma', true),
      'unguarded Prisma 7': orm('Prisma 7', true),
    },
    'postgres.js, also with Drizzle':
      engine === 'postgres'
        ? { ...subject.postgresJs?.admit, 'Drizzle on postgres.js 4': orm('Drizzle on postgres.js 4') }
        : {},
    'Drizzle on pg or mysql2': { Drizzle: orm('Drizzle'), 'Drizzle 1': orm('Drizzle 1') },
    TypeORM: { TypeORM: orm('TypeORM') },
    'Sequelize, Knex': { Sequelize: orm('Sequelize'), Knex: orm('Knex') },
    'Kysely, MikroORM': { 'Kysely 0.28': olderKysely, ...onNewerKysely },
    "typeorm-transactional, nestjs-cls, Sequelize's CLS": {
      'typeorm-transactional': ambient('typeorm-transactional'),
      'nestjs-cls with TypeORM': ambient('nestjs-cls'),
      'nestjs-cls with Prisma': ambient('nestjs-cls with Prisma'),
      'nestjs-cls with Drizzle': ambient('nestjs-cls with Drizzle'),
      "Sequelize's CLS": ambient('Sequelize'),
    },
  }

  /** One branch fails while the first statement of `branch` runs, so ROLLBACK comes before its second statement. */
  async function during(entrance: FencedRunner, branch: (write: Write, tx: unknown, id: string) => Promise<unknown>) {
    const [id, whileBlocked] = [uniqueName(), await lockTable('notes')]
    let late = Promise.resolve<unknown>(undefined)
    let unlocked = Promise.resolve()
    const running = entrance.runFenced(makeUniqueGrant(), (write, tx) => {
      late = branch(write, tx, id)
      const failing = new Promise((_, reject) => {
        unlocked = whileBlocked(() => reject(BRANCH_FAILURE))
      })
      return Promise.all([late, failing])
    })
    await expect(running).rejects.toBe(BRANCH_FAILURE)
    await unlocked
    return observeLateWrite(late, () => has(id))
  }

  const twoWrites = (write: Write, _: unknown, id: string) => send(write, uniqueName()).then(() => write(id))

  /** One branch fails, and the other writes once the transaction's call has rejected. */
  async function afterwards(entrance: FencedRunner): Promise<LateWriteOutcome> {
    const id = uniqueName()
    let late = Promise.resolve<unknown>(undefined)
    const running: Promise<unknown> = entrance.runFenced(makeUniqueGrant(), (write) => {
      late = running.catch(() => write(id))
      return Promise.all([late, Promise.reject(BRANCH_FAILURE)])
    })
    await expect(running).rejects.toBe(BRANCH_FAILURE)
    return observeLateWrite(late, () => has(id))
  }

  /** One branch fails some microtasks after the other has begun a write. Tries each delay until that write commits. */
  async function justBefore(entrance: FencedRunner): Promise<LateWriteOutcome> {
    for (let microtasks = 0; microtasks < 300; microtasks++) {
      const id = uniqueName()
      let late = Promise.resolve<unknown>(undefined)
      const running = entrance.runFenced(makeUniqueGrant(), async (write) => {
        late = send(write, id).catch(() => {})
        for (let n = 0; n < microtasks; n++) await undefined
        throw BRANCH_FAILURE
      })
      await expect(running).rejects.toBe(BRANCH_FAILURE)
      if ((await observeLateWrite(late, () => has(id))) === 'commits') return 'commits'
    }
    return 'rejects'
  }

  /** A write waits for a lock, with another write queued behind it, and then deadlocks. Nothing catches the error. */
  async function deadlock(entrance: FencedRunner): Promise<LateWriteOutcome> {
    const [mine, theirs, id] = [uniqueName(), uniqueName(), uniqueName()]
    const rival = await heavyRival(insertNoteSql(theirs))
    let late = Promise.resolve<unknown>(undefined)
    let crossing = late
    const running = entrance.runFenced(makeUniqueGrant(), async (write) => {
      await write(mine)
      const first = send(write, theirs)
      await statementWaits()
      late = send(write, id)
      crossing = rival.query(insertNoteSql(mine))
      return Promise.all([first, late])
    })
    await expect(running).rejects.toSatisfy(isDeadlock)
    await crossing
    await rival.query('rollback')
    return observeLateWrite(late, () => has(id))
  }

  const table = readLateWriteTable()

  it('every row of the table has a test, and has advice if a statement can commit', () => {
    expect([...table.keys()].sort()).toEqual([...Object.keys(rows), 'Mongoose'].sort())
    for (const [name, { branch, deadlock, advice }] of table) {
      if ([branch, deadlock].includes('commits')) expect(advice, name).not.toMatch(/^(Nothing)?$/)
    }
  })

  it('every callback with further columns has a test', () => {
    const drivers = engine === 'mysql' ? / on mysql2/ : / on (pg|postgres)/
    const callbacks = Object.keys(CALLBACK_OUTCOMES).filter((name) => drivers.test(name))
    expect(Object.values(rows).flatMap(Object.keys)).toEqual(expect.arrayContaining(callbacks))
  })

  for (const [row, entrances] of Object.entries(rows)) {
    describe.each(Object.entries(entrances))('%s', (name, open) => {
      const cells = table.get(row)
      let entrance: FencedRunner
      beforeAll(async () => {
        entrance = await open()
      })
      afterAll(() => entrance?.close?.())

      // The table gives the worst outcome of a row. Kysely 0.29.10 rejects statements once the rollback has begun.
      const branch = name in onNewerKysely ? 'rejects' : cells?.branch
      it(`${name} ${branch} a write of a branch that outlives the transaction`, async () => {
        const outcomes = [await during(entrance, twoWrites), await afterwards(entrance)]
        if (row.startsWith('Prisma 6')) {
          expect(outcomes).toEqual(['rejects', 'rejects'])
          outcomes.push(await during(entrance, (_, tx, id) => upsert(tx, id)))
        }
        if (row === 'Prisma 8') {
          expect(outcomes).toEqual(['rejects', 'rejects'])
          outcomes.push(await justBefore(entrance))
        }
        // The journal closes a connection of pg, which a statement behind the rollback may reach first.
        if (/journal.* on pg/.test(name)) expect(outcomes.shift()).not.toBe('commits')
        if (branch === 'commits') expect(outcomes).toContain('commits')
        else expect(new Set(outcomes)).toEqual(new Set([branch]))
      })

      defineCallbackTests(name, (work) => entrance.runFenced(makeUniqueGrant(), async (_, tx) => work(tx)), has)

      if (engine === 'mysql') {
        // The table gives the worst outcome of a row, and this Prisma client has the guard.
        const outcome = name === 'nestjs-cls with Prisma' ? 'rejects' : cells?.deadlock
        it(`${name} ${outcome} a write that is queued behind a deadlock`, async () => {
          expect(await deadlock(entrance)).toBe(outcome)
        })
      }

      if (name === 'nestjs-cls with Prisma') {
        it(`${name} rejects a late write through a txHost.tx that was read once`, async () => {
          const readOnce: FencedRunner = {
            runFenced: (grant, work) => entrance.runFenced(grant, (_, tx) => work((id) => upsert(tx, id), tx)),
          }
          expect([await during(readOnce, twoWrites), await afterwards(readOnce)]).toEqual(['rejects', 'rejects'])
        })
      }

      if (row.startsWith('Prisma 6')) {
        it(`${name} ${cells?.branch} the rest of a call that its timeout interrupts`, async () => {
          const timers = vi.spyOn(globalThis, 'setTimeout')
          onTestFinished(() => timers.mockRestore())
          const [id, whileBlocked] = [uniqueName(), await lockTable('notes')]
          const running = entrance.runFenced(makeUniqueGrant(), (_, tx) => upsert(tx, id))
          const failed = expect(running).rejects.toMatchObject({ code: 'P2028' })
          await whileBlocked(() => timers.mock.calls.findLast(([, ms]) => ms === PRISMA_TIMEOUT_MS)?.[0]())
          await failed
          expect(await has(id)).toBe(cells?.branch === 'commits')
        })
      }
    })
  }

  it("the timeout of the guide's Prisma example outlasts the wait for a frozen holder", () => {
    expect(Number(/\btimeout: ([\d_]+)/.exec(readGuide('prisma.md'))?.[1]?.replaceAll('_', ''))).toBeGreaterThan(
      new LockWaitMonitor().idleLimitMs,
    )
  })

  it('the transaction method of drizzle(tx) commits the fenced transaction early', async () => {
    const id = uniqueName()
    const { drizzleOn } = await loadOrms()
    const running = fence.transaction(subject.pool() as never, makeUniqueGrant(), async (tx) => {
      await drizzleOn(engine, tx).transaction(async (_, write) => write(id))
      throw BRANCH_FAILURE
    })
    await expect(running).rejects.toBe(BRANCH_FAILURE)
    expect(await has(id)).toBe(true)
  })

  if (engine === 'postgres') {
    it('Drizzle on postgres.js 3 rejects a late write, or never sends it', async () => {
      const entrance = await orm('Drizzle on postgres.js')()
      const id = uniqueName()
      const isSettled = vi.fn()
      await during(entrance, async (write) => {
        await write(uniqueName())
        send(write, id).then(isSettled, isSettled)
      })
      expect([await afterwards(entrance), await has(id), isSettled.mock.calls]).toEqual(['rejects', false, []])
      await entrance.close?.()
    })
    return
  }

  it('prepared statements of mysql2 that are queued behind the rollback settle, and store nothing', async () => {
    const entrance = inFence((tx) => (id) => Object(tx).query(insertNoteSql(id)))()
    const outcome = await during(entrance, async (_, tx, id) => {
      const statement = await Object(tx).prepare('insert into notes values (?)')
      await Promise.allSettled([id, id, id].map((one) => statement.execute([one])))
    })
    expect(outcome).toBe('rolls back')
  })

  it.each([
    ['several entities', false],
    ['one entity with cascades', true],
  ])("TypeORM's save of %s commits the rows that are queued behind a deadlock", async (_, cascades) => {
    await subject.queryRows('drop table if exists counters, panels')
    await subject.queryRows('create table panels as select 1 as id')
    await subject.queryRows('create table counters (id int primary key, n int, panelId int default 1)')
    await subject.queryRows('insert into counters (id, n) values (1, 0), (2, 0), (3, 0)')
    const rival = await heavyRival('update counters set n = 9 where id = 2')
    const { saveAll } = await loadCounters()
    const saving = saveAll(subject.ormOptions().url, [1, 2, 3], { cascades }, (tx) =>
      fence.admit(tx as never, makeUniqueGrant()),
    )
    const failed = expect(saving).rejects.toSatisfy(isDeadlock)
    await statementWaits()
    await rival.query('update counters set n = 9 where id = 1')
    await failed
    await rival.query('rollback')
    expect(await subject.queryRows('select id from counters where n = 1')).toEqual([{ id: 3 }])
  })
}
