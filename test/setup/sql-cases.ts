// The cases that `postgresHoldfast` and `mysqlHoldfast` must both pass: their pools, and the fence that installs itself.
import { describe, expect, it, onTestFinished } from 'vitest'
import { createCache } from '../../src/cache/index.js'
import { once } from '../../src/idempotency/index.js'
import type { Grant } from '../../src/index.js'
import type { Holdfast, PostgresHoldfastOptions } from '../../src/setup/index.js'
import { captureWarningsWithCode } from '../core/expected-warnings.js'
import { waitUntil } from '../servers/waiting.js'
import { makeUniqueGrant } from '../stores/shared/sql/lock-waits.js'
import { loadOrms } from '../stores/shared/sql/opened-orm.js'
import { ANY_REQUEST, closeAfterTest, errorOf, PATIENT } from './cases.js'

export interface Connection {
  query(sql: string): Promise<unknown>
  release(): void
}

export interface SqlHoldfast extends Holdfast {
  readonly fence: {
    admit(tx: never, grant: Grant): Promise<void>
    whileHeld(tx: never, grant: Grant): Promise<void>
  }
  readonly pool: { query(sql: string): Promise<unknown>; end(): Promise<void> }
}

export interface SqlSubject {
  readonly kind: 'postgres' | 'mysql'
  /** Its database has the table `notes (id)`. */
  url(): string
  /** `place` is the schema or database of Holdfast's tables. The application's pool has one connection. */
  setUp(url: string, place: string, options: Omit<PostgresHoldfastOptions, 'schema' | 'listen'>): SqlHoldfast
  connect(pool: SqlHoldfast['pool']): Promise<Connection>
  /** Runs a statement as an administrator, and returns its rows. */
  query(sql: string): Promise<unknown[]>
  /** Creates a user who can use the tables in `place`, even future ones, but cannot create any. Returns its URL. */
  createRestrictedUser(place: string): Promise<string>
}

let nameCount = 0
/** A new name that needs no quotes in SQL. */
const uniqueName = () => `name_${++nameCount}`

export function sqlSetupCases(subject: SqlSubject): void {
  const open = (place = uniqueName(), options = {}, url = subject.url()) =>
    closeAfterTest(subject.setUp(url, place, { leases: PATIENT, ...options }))

  const hasNote = async (id: string) => (await subject.query(`select id from notes where id = '${id}'`)).length > 0
  const listTables = (place: string) =>
    subject.query(`select table_name from information_schema.tables where table_schema = '${place}'`)

  async function inTransaction({ pool }: SqlHoldfast, work: (tx: never) => Promise<unknown>): Promise<void> {
    const tx = await subject.connect(pool)
    try {
      await tx.query('begin')
      await work(tx as never)
      await tx.query('commit')
    } catch (error) {
      await tx.query('rollback')
      throw error
    } finally {
      tx.release()
    }
  }

  const admit = (holdfast: SqlHoldfast, grant = makeUniqueGrant()) =>
    inTransaction(holdfast, (tx) => holdfast.fence.admit(tx, grant))

  async function useEveryPart(holdfast: SqlHoldfast): Promise<string> {
    await holdfast.leases.hold(uniqueName(), ({ grant }) => admit(holdfast, grant))
    return once(holdfast.records, { key: uniqueName(), ...ANY_REQUEST }, () => 'done')
  }

  describe('the pools', () => {
    it("the setup call rejects a pool in place of the connection's settings", async () => {
      const error = await errorOf(() => open(uniqueName(), {}, open().pool as never))

      expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'connection' })
    })

    it("locks, records and the fence's installation work while the application's pool is exhausted", async () => {
      const holdfast = open()
      const { leases, records, fence } = holdfast

      const working = inTransaction(holdfast, async (tx) => {
        await once(records, { key: 'exhausted', ...ANY_REQUEST }, () => 'done')
        await leases.hold('exhausted', ({ grant }) => fence.admit(tx, grant))
      })

      await expect(working).resolves.toBeUndefined()
    })

    it('the application can end its pool both before and after close', async () => {
      const { pool, close } = open()
      await pool.query('select 1')

      await pool.end()
      await close()

      await expect(pool.end()).resolves.toBeUndefined()
    })

    it('close ends the pool even if the cache fails to close, and then rejects', async () => {
      const cache = { ...createCache(), close: () => Promise.reject(new Error('invalidations were lost')) }
      const { pool, close } = subject.setUp(subject.url(), uniqueName(), { cache })

      await expect(close()).rejects.toThrow('invalidations were lost')

      await expect(pool.query('select 1')).rejects.toThrow(/after calling end|Pool is closed/)
    })
  })

  describe('the tables', () => {
    it('once can be the first call in a schema or database that does not exist yet', async () => {
      expect(await once(open().records, { key: 'first', ...ANY_REQUEST }, () => 'done')).toBe('done')
    })

    it("whileHeld finds the lease in the setup's schema or database", async () => {
      const holdfast = open()

      const working = holdfast.leases.hold('held', ({ grant }) =>
        inTransaction(holdfast, (tx) => holdfast.fence.whileHeld(tx, grant)),
      )

      await expect(working).resolves.toBeUndefined()
    })

    it('with migrate: false, locks, records and admit fail and create no table', async () => {
      const place = uniqueName()
      const holdfast = open(place, { migrate: false })

      await expect(holdfast.leases.tryHold('key', () => {})).rejects.toThrow('holdfast schema')
      await expect(once(holdfast.records, { key: 'key', ...ANY_REQUEST }, () => 1)).rejects.toThrow('holdfast schema')
      // MySQL reports the missing database, and MariaDB the missing table.
      await expect(admit(holdfast)).rejects.toThrow(/holdfast schema|Unknown database/)

      expect(await listTables(place)).toEqual([])
    })

    it('a user who cannot create tables is told how to create them, and then needs no restart', async () => {
      const place = uniqueName()
      const restricted = open(place, {}, await subject.createRestrictedUser(place))

      await expect(restricted.leases.tryHold('key', () => {})).rejects.toThrow('holdfast schema')
      await expect(admit(restricted)).rejects.toThrow('holdfast schema')

      await useEveryPart(open(place))

      expect(await useEveryPart(restricted)).toBe('done')
    })
  })

  describe("the fence's options", () => {
    /** Returns a connection whose open transaction has been admitted. */
    async function beginFenced({ pool, fence }: SqlHoldfast, grant: Grant): Promise<Connection> {
      const tx = await subject.connect(pool)
      await tx.query('begin')
      await fence.admit(tx as never, grant)
      return tx
    }

    it("with concurrent, one holder's transaction commits while another is open", async () => {
      const place = uniqueName()
      const [first, second] = [
        open(place, { fence: { concurrent: true } }),
        open(place, { fence: { concurrent: true } }),
      ]
      const grant = makeUniqueGrant()
      await admit(first, grant)
      const tx = await beginFenced(first, grant)

      await admit(second, grant)

      await expect(tx.query('commit').finally(() => tx.release())).resolves.toBeDefined()
    })

    it('onEvent learns that a stalled holder blocks the next one', async () => {
      captureWarningsWithCode('HOLDFAST_FENCE_BLOCKED')
      const place = uniqueName()
      const events: { type: string }[] = []
      const next = open(place, { fence: { onEvent: (event: { type: string }) => void events.push(event) } })
      const grant = makeUniqueGrant()
      const stalled = await beginFenced(open(place), grant)

      const admitting = admit(next, { ...grant, token: grant.token + 1 })
      await waitUntil('the fence reports the wait', () => events.length > 0)
      await stalled.query('rollback').catch(() => {})
      stalled.release()
      await admitting

      expect(events[0]?.type).toBe('fence-blocked')
    })

    it.each([
      [{ table: 'other' }, 'table'],
      [true, 'fence'],
    ])('the setup call rejects the fence option %o', async (fence, option) => {
      expect(await errorOf(() => open(uniqueName(), { fence }))).toMatchObject({ code: 'INVALID_ARGUMENT', option })
    })
  })

  describe('the fence that installs itself', () => {
    it('the first admit creates the table, and a later one rejects an older token', async () => {
      const holdfast = open()
      const grant = makeUniqueGrant()

      await admit(holdfast, { ...grant, token: grant.token + 1 })

      await expect(admit(holdfast, grant)).rejects.toMatchObject({ name: 'StaleTokenError' })
    })

    it('the first admit works at REPEATABLE READ, so the installation does not count as an earlier read', async () => {
      const holdfast = open()
      const id = uniqueName()
      await holdfast.pool.query(
        subject.kind === 'mysql'
          ? 'set session transaction isolation level repeatable read'
          : "set default_transaction_isolation = 'repeatable read'",
      )

      await inTransaction(holdfast, async (tx) => {
        await holdfast.fence.admit(tx, makeUniqueGrant())
        await (tx as Connection).query(`insert into notes values ('${id}')`)
      })

      expect(await hasNote(id)).toBe(true)
    })

    it('a write that follows a rollback is refused', async () => {
      const { pool, fence } = open()
      const tx = await subject.connect(pool)
      await tx.query('begin')
      await fence.admit(tx as never, makeUniqueGrant())

      await tx.query('rollback')
      tx.release()

      await expect(tx.query("insert into notes values ('late')")).rejects.toThrow()
      expect(await hasNote('late')).toBe(false)
    })

    it("a transaction that rolls back during the installation cannot write in the next borrower's", async () => {
      const { pool, fence } = open()
      const tx = await subject.connect(pool)
      await tx.query('begin')
      const slowBranch = (async () => {
        await fence.admit(tx as never, makeUniqueGrant())
        await tx.query("insert into notes values ('stray')")
      })().catch(() => {})

      // Another branch of the transaction fails. The pool has one connection, so it lends the same one again.
      await tx.query('select 1')
      await tx.query('rollback')
      tx.release()
      const nextBorrower = await subject.connect(pool)
      await nextBorrower.query('begin')
      await slowBranch
      await nextBorrower.query('commit')
      nextBorrower.release()

      expect(await hasNote('stray')).toBe(false)
    })

    async function openPrisma(isUnguarded: boolean) {
      const url = subject.url().replace(/\?.*/, '')
      const prisma = await (await loadOrms()).Prisma({ engine: subject.kind, url, isUnguarded })
      onTestFinished(async () => void (await prisma.close()))
      return prisma
    }

    it('the first admit refuses Prisma without guardPrisma, before it installs anything', async () => {
      const place = uniqueName()
      const { fence } = open(place)

      const admitting = (await openPrisma(true)).transaction((tx) => fence.admit(tx as never, makeUniqueGrant()))

      await expect(admitting).rejects.toThrow('guardPrisma')
      expect(await listTables(place)).toEqual([])
    })

    it('the first admit accepts Prisma with guardPrisma, and a later one still refuses it without', async () => {
      const { fence } = open()
      const admitPrisma = (tx: unknown) => fence.admit(tx as never, makeUniqueGrant())

      await (await openPrisma(false)).transaction(admitPrisma)

      await expect((await openPrisma(true)).transaction(admitPrisma)).rejects.toThrow('guardPrisma')
    })
  })
}
