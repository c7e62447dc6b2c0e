// The application shares its pg pool with Holdfast, and a connection in that pool has an open transaction. That is a
// mistake after a missed rollback, but scripts and tests also do it on purpose.
import type pg from 'pg'
import { beforeAll, beforeEach, describe, expect, it, vi } from 'vitest'
import { warn } from '../../../../src/core/warnings.js'
import { once, onceInTransaction } from '../../../../src/idempotency/index.js'
import { type PostgresClient, postgresFence, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { disablePruning } from '../../shared/without-pruning.js'
import {
  acquireOrThrow,
  captureError,
  HOUR_MS,
  makeGrant,
  PostgresFixture,
  uniqueName,
  waitForIdlePool,
} from '../harness.js'

// The real function would count the warnings of later tests as repeats.
vi.mock('../../../../src/core/warnings.js', async (original) => ({ ...(await original<object>()), warn: vi.fn() }))
const warningCodes = (): string[] => [...new Set(vi.mocked(warn).mock.calls.map(([, { code }]) => code))]

const fixture = PostgresFixture.forSuite()
beforeAll(async () => {
  await fixture.createStore().install()
  await createRecords(fixture.createPool()).install()
  await fixture.server.sql('create table orders (name text primary key)')
})
beforeEach(() => {
  vi.mocked(warn).mockClear()
  disablePruning()
})

const createRecords = (pool: PostgresClient) => fixture.closeAfterSuite(postgresRecords(pool))

/** The first call starts background statements, which would take other connections during the test. */
async function createWarmStore(pool: pg.Pool, client: PostgresClient = pool) {
  const store = fixture.createStore({}, client)
  await acquireOrThrow(store, uniqueName(), 'warm-up')
  await waitForIdlePool(pool)
  return store
}

async function createWarmRecords(pool: pg.Pool) {
  const records = createRecords(pool)
  await once(records, { key: uniqueName(), fingerprint: 'f' }, () => 'warm-up')
  await waitForIdlePool(pool)
  return records
}

/** Unlike `pool.query`, this keeps the connection after an error. The pool hands out the last released one first. */
async function query(pool: pg.Pool, text: string, values?: unknown[]): Promise<pg.QueryResult> {
  const connection = await pool.connect()
  return connection.query(text, values).finally(() => connection.release())
}

const insertOrder = (pool: pg.Pool, name: string) => query(pool, 'insert into orders values ($1)', [name])
const countOrders = async (pool: pg.Pool, prefix: string) =>
  (await query(pool, "select from orders where name like $1 || ' %'", [prefix])).rowCount

const withoutOptions = (pool: pg.Pool): PostgresClient => ({
  connect: () => pool.connect(),
  query: (text: string, values?: unknown[]) => pool.query(text, values),
})

describe('after a missed rollback', () => {
  it('an acquire that joins the open transaction warns', async () => {
    const pool = fixture.createPool()
    const store = await createWarmStore(pool)
    await query(pool, 'begin')

    await acquireOrThrow(store, uniqueName(), 'a')

    expect(warningCodes()).toEqual(['HOLDFAST_OPEN_TRANSACTION'])
  })

  it('a once that joins the open transaction warns', async () => {
    const pool = fixture.createPool()
    const records = await createWarmRecords(pool)
    await query(pool, 'begin')

    await once(records, { key: uniqueName(), fingerprint: 'f' }, () => 'done')

    expect(warningCodes()).toEqual(['HOLDFAST_OPEN_TRANSACTION'])
  })

  it('a failed transaction makes one renewal fail with a warning, and the next one works', async () => {
    const pool = fixture.createPool()
    const store = await createWarmStore(pool)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    await query(pool, 'begin; select 1 / 0').catch(() => {})
    const renew = () => store.renew([{ ...makeGrant(key, 'a'), ttlMs: HOUR_MS }])

    expect(await captureError(renew())).toMatchObject({ outcome: 'none', cause: { code: '25P02' } })
    expect(warningCodes()).toEqual(['HOLDFAST_OPEN_TRANSACTION'])

    expect(await renew()).toMatchObject([{ is: 'renewed' }])
  })
})

describe('a transaction that is open on purpose', () => {
  it.each([
    ['commit', 2],
    ['rollback', 0],
  ])('a script that acquires between begin and %s keeps its transaction whole', async (end, expectedCount) => {
    const [pool, observer] = [fixture.createPool(), fixture.createPool()]
    const store = await createWarmStore(pool)
    const records = await createWarmRecords(pool)
    const name = uniqueName('script')

    await pool.query('begin')
    await insertOrder(pool, `${name} before`)
    await acquireOrThrow(store, name, 'a')
    await once(records, { key: name, fingerprint: 'f' }, () => 'done')
    await insertOrder(pool, `${name} after`)
    expect(await countOrders(observer, name)).toBe(0)

    await pool.query(end)
    expect(await countOrders(observer, name)).toBe(expectedCount)
  })

  describe.each([
    { kind: 'a pool of one', max: 1, wrap: (pool: pg.Pool): PostgresClient => pool },
    { kind: "a pool whose max is the string '1'", max: '1' as never, wrap: (pool: pg.Pool): PostgresClient => pool },
    { kind: 'a wrapper without options', max: 1, wrap: withoutOptions },
  ])('in tests on $kind', ({ max, wrap }) => {
    it('each rollback removes the idempotency record, without a warning', async () => {
      const pool = fixture.createPool({ max })
      const records = createRecords(wrap(pool))
      const options = { key: uniqueName(), fingerprint: 'f' }
      let runCount = 0

      for (let test = 0; test < 3; test++) {
        await pool.query('begin')
        await once(records, options, () => ++runCount)
        await pool.query('rollback')
      }

      expect(runCount).toBe(3)
      expect(warningCodes()).toEqual([])
    })

    it('a release in the failed transaction leaves its savepoint usable, without a warning', async () => {
      const pool = fixture.createPool({ max })
      const store = await createWarmStore(pool, wrap(pool))
      const name = uniqueName('test')
      await query(pool, 'begin')
      await insertOrder(pool, `${name} before`)
      await query(pool, 'savepoint attempt')
      await acquireOrThrow(store, name, 'a')
      await expect(insertOrder(pool, `${name} before`)).rejects.toThrow('duplicate key')

      await expect(store.release(makeGrant(name, 'a'))).rejects.toMatchObject({ cause: { code: '25P02' } })
      await query(pool, 'rollback to savepoint attempt')
      await insertOrder(pool, `${name} after`)
      expect(await countOrders(pool, name)).toBe(2)

      await query(pool, 'rollback')
      expect(await countOrders(pool, name)).toBe(0)
      expect(warningCodes()).toEqual([])
    })
  })
})

describe('a correct program on a shared pool gets no warning', () => {
  it('if it takes a lock and calls onceInTransaction inside a fenced transaction', async () => {
    const pool = fixture.createPool()
    const [store, records] = [await createWarmStore(pool), createRecords(pool)]
    const key = uniqueName()

    await postgresFence().transaction(pool, makeGrant(key, 'a'), async (tx) => {
      await acquireOrThrow(store, key, 'a')
      await onceInTransaction(tx, records, { key, fingerprint: 'f' }, () => 'done')
    })
    await store.release(makeGrant(key, 'a'))

    expect(warningCodes()).toEqual([])
  })

  it('if it releases a connection without waiting for its rollback', async () => {
    const pool = fixture.createPool()
    const store = await createWarmStore(pool)
    const connection = await pool.connect()
    await connection.query('begin')

    const rollback = connection.query('rollback')
    connection.release()
    await Promise.all([acquireOrThrow(store, uniqueName(), 'a'), rollback])

    expect(warningCodes()).toEqual([])
  })

  it('if its default isolation level makes the store open transactions of its own', async () => {
    const pool = fixture.createPool({ options: '-c default_transaction_isolation=serializable' })
    const store = await createWarmStore(pool)

    await acquireOrThrow(store, uniqueName(), 'a')

    expect(warningCodes()).toEqual([])
  })
})
