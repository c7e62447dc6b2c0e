// Keys and claims that break locks people write by hand in Postgres. Each test also runs such a lock, and shows it
// fail.
import { beforeAll, describe, expect, it } from 'vitest'
import { InvalidArgumentError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import { freePort } from '../../../servers/ports.js'
import { waitUntil } from '../../../servers/waiting.js'
import { expireLease } from '../../shared/sql/timing.js'
import { acquireOrThrow, captureError, makeAcquireRequest, makeGrant, PostgresFixture, uniqueName } from '../harness.js'
import { NaiveRowLock, NaiveSessionLock } from './naive.js'

const bench = PostgresFixture.forSuite()

beforeAll(() => NaiveRowLock.install(bench.createPool()))

/** The sessions that hold any advisory lock. */
const sessionLocks = () => bench.server.sql("select pid from pg_locks where locktype = 'advisory' and granted")

describe('keys', () => {
  const GOOD = [' ', 'a b', 'user:42', 'a.b.*.>', '{', '}{a', '{}a', '{a}b{c}', 'é'.repeat(33), '\u{1F600}', 'a\nb']
  const LONG = [64, 65, 256, 512].map((length) => 'x'.repeat(length))
  const BAD = ['', 'a\0b', '\ud83d', 'x'.repeat(513), 'é'.repeat(257), undefined, null]

  it('an invalid key is refused before a connection is opened; any other is kept apart from keys that look alike', async () => {
    const unreachable = bench.createPool({}, `postgres://127.0.0.1:${await freePort()}/none`)
    const nowhere = createLeases({ store: bench.createStore({}, unreachable) })
    for (const key of BAD) {
      expect(await captureError(nowhere.acquire(key as string, { waitMs: 0 }))).toBeInstanceOf(InvalidArgumentError)
    }
    const leases = createLeases({ store: bench.createStore(), closeStore: false })
    const names = [...GOOD, ...LONG, 'a b ', 'User:42', 'e\u0301'.repeat(33)]
    const held = await Promise.all(names.map((name) => leases.acquire(name, { waitMs: 0 })))
    for (const [i, lease] of held.entries()) {
      expect(await bench.createStore().inspect(names[i] ?? '')).toMatchObject({ key: names[i], token: lease.token })
      await lease.renew()
      await lease.release()
    }

    const naive = new NaiveRowLock(bench.createPool())
    expect(await naive.acquire('', 'a', 60_000)).toBe(true)
    expect(await captureError(naive.acquire('x'.repeat(65), 'a', 60_000))).toMatchObject({ code: '22001' }) // deep in the driver
    expect(await captureError(naive.acquire('a\0b', 'a', 60_000))).toMatchObject({ code: '22021' })
    expect(await naive.acquire('a b', 'a', 60_000)).toBe(true)
    expect(await naive.acquire('a b ', 'b', 60_000)).toBe(false) // another key, which has to wait
  })

  it('two keys with the same 32-bit hash are two leases, and an advisory lock of the application is none', async () => {
    const [pair] = await bench.server.sql<{ names: string[] }>(
      `select array_agg('name ' || n) as names from generate_series(1, 200000) n group by hashtext('name ' || n)
       having count(*) > 1 limit 1`,
    )
    const [one = '', two = ''] = pair?.names ?? []
    expect(one).not.toBe(two)
    await Promise.all([one, two].map((name) => acquireOrThrow(bench.createStore(), name, 'a')))

    const naive = [1, 2].map(() => new NaiveSessionLock(bench.createPool({ max: 1 })))
    expect(await naive[0]?.acquire(one)).toBe(true)
    expect(await naive[1]?.acquire(two)).toBe(false) // another key with the same hash
    await naive[0]?.release(one)
    const application = bench.createPool({ max: 1 })
    await application.query("select pg_advisory_lock(hashtext('report'))") // the application's own use of the same number
    expect(await naive[0]?.acquire('report')).toBe(false)
    await acquireOrThrow(bench.createStore(), 'report', 'a')
    await application.query('select pg_advisory_unlock_all()')
  })

  it("a foreign table with the name of the store's table is reported, and not changed", async () => {
    await bench.server.sql('create table orders (key text primary key, value text)')
    await bench.server.sql("insert into orders values ('order:1', 'mine')")
    expect(
      await captureError(bench.createStore({ table: 'orders' }).acquire(makeAcquireRequest('order:1', 'a'))),
    ).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/was not created by Holdfast/),
    })
    expect(await bench.server.sql('select * from orders')).toEqual([{ key: 'order:1', value: 'mine' }])
  })
})

describe('claims', () => {
  it('two acquisitions with the same holder name are two claims, and the late write of the first is refused', async () => {
    const store = bench.createStore()
    const [key, holder] = [uniqueName(), 'host:1']
    const first = await acquireOrThrow(store, key, 'first', { holder })
    expect(await store.acquire(makeAcquireRequest(key, 'second', { holder }))).toMatchObject({ because: 'held' })
    await expireLease(store, key, 'first')
    const second = await acquireOrThrow(store, key, 'second', { holder })
    const fence = postgresFence()
    const session = await bench.connect()
    await fence.install(session)
    const write = async (claim: string, token: number) => {
      await session.query('begin')
      try {
        await fence.admit(session, { key, claim, token, holder })
        await session.query('commit')
      } catch (error) {
        await session.query('rollback')
        throw error
      }
    }
    await write('second', second)
    expect(await captureError(write('first', first))).toMatchObject({ code: 'STALE_TOKEN', admitted: second })

    const naive = new NaiveRowLock(bench.createPool())
    expect(await naive.acquire(key, holder, 60_000)).toBe(true)
    expect(await naive.acquire(key, holder, 60_000)).toBe(true) // two holders at once
    expect(await naive.release(key, holder)).toBe(true) // frees the lock of both
  })

  it('of two acquires through one connection one is granted, and one release frees the key', async () => {
    const store = bench.createStore({}, bench.createPool({ max: 1 }))
    const key = uniqueName()
    const answers = await Promise.all(['a', 'b'].map((claim) => store.acquire(makeAcquireRequest(key, claim))))
    expect(answers.map(({ is }) => is)).toEqual(['granted', 'held'])
    await store.release(makeGrant(key, 'a'))
    expect((await store.inspect(key))?.state).toBe('free')

    const naive = new NaiveSessionLock(bench.createPool({ max: 1 }))
    expect([await naive.acquire(key), await naive.acquire(key)]).toEqual([true, true]) // one session: both consider themselves the holder
    expect(await naive.release(key)).toBe(true)
    expect(await sessionLocks()).toHaveLength(1) // and it is still locked
    expect(await naive.release(key)).toBe(true)
  })

  it('an acquire that timed out leaves neither a lease nor a connection behind', async () => {
    const pool = bench.createPool({ max: 1 })
    const key = uniqueName()
    await acquireOrThrow(bench.createStore(), key, 'old', { ttlMs: 1 })
    const raw = await bench.connect()
    await raw.query('begin')
    await raw.query('select from holdfast_lease where key = $1 for update', [key])
    const leases = createLeases({
      store: bench.createStore({ listen: false }, pool),
      ttlMs: 600_000,
      callTimeoutMs: 150,
    })
    expect(await captureError(leases.acquire(key, { waitMs: 200 }))).toMatchObject({ code: 'STORE_ERROR' })
    await raw.query('rollback')
    await leases.close()
    await waitUntil('its connection is back', () => pool.idleCount === pool.totalCount)
    const next = bench.createStore()
    await waitUntil('a grant long before the ttl expires', () => acquireOrThrow(next, key, 'next').catch(() => 0))

    const naive = new NaiveSessionLock(bench.createPool({ max: 1 }))
    await raw.query('select pg_advisory_lock(hashtext($1))', [key])
    expect(await naive.acquire(key, 200)).toBe(false)
    await raw.query('select pg_advisory_unlock(hashtext($1))', [key])
    await waitUntil('the orphaned lock', async () => (await sessionLocks()).length === 1)
    expect(await new NaiveSessionLock(bench.createPool({ max: 1 })).acquire(key)).toBe(false)
  })
})
