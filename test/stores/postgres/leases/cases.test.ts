// @module-tag soak/mutants
// Keys and claims that break typical hand-written Postgres locks. A test first checks Holdfast, and then, as a negative
// control, shows how such a lock fails.
import { beforeAll, describe, expect, it } from 'vitest'
import { InvalidArgumentError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import { SOAK } from '../../../runner/soak.js'
import { freePort } from '../../../servers/ports.js'
import { waitUntil } from '../../../servers/waiting.js'
import { expireLease } from '../../shared/sql/timing.js'
import { acquireOrThrow, captureError, makeAcquireRequest, makeGrant, PostgresFixture, uniqueName } from '../harness.js'
import { NaiveRowLock, NaiveSessionLock } from './naive.js'

const STRING_DATA_RIGHT_TRUNCATION = '22001'
const CHARACTER_NOT_IN_REPERTOIRE = '22021'

const fixture = PostgresFixture.forSuite()

beforeAll(() => NaiveRowLock.install(fixture.createPool()))

/** The advisory locks that any session holds. */
const readAdvisoryLocks = () => fixture.server.sql("select pid from pg_locks where locktype = 'advisory' and granted")

describe('keys', () => {
  const ODD_KEYS = [' ', 'a b', 'user:42', 'a.b.*.>', '{', '}{a', '{}a', '{a}b{c}', 'é'.repeat(33), '\u{1F600}', 'a\nb']
  const LONG_KEYS = [64, 65, 256, 512].map((length) => 'x'.repeat(length))
  /** These differ from one of `ODD_KEYS` only in a trailing space, in case, or in Unicode normalization. */
  const LOOKALIKE_KEYS = ['a b ', 'User:42', 'e\u0301'.repeat(33)]
  const INVALID_KEYS = ['', 'a\0b', '\ud83d', 'x'.repeat(513), 'é'.repeat(257), undefined, null]

  it('an invalid key is rejected without a server, and valid keys that look alike are separate leases', async () => {
    const unreachablePool = fixture.createPool({}, `postgres://127.0.0.1:${await freePort()}/none`)
    const offlineLeases = createLeases({ store: fixture.createStore({}, unreachablePool) })
    for (const key of INVALID_KEYS) {
      const error = await captureError(offlineLeases.acquire(key as string, { waitMs: 0 }))
      expect(error).toBeInstanceOf(InvalidArgumentError)
    }

    const leases = createLeases({ store: fixture.createStore(), closeStore: false })
    const keys = [...ODD_KEYS, ...LONG_KEYS, ...LOOKALIKE_KEYS]
    const heldLeases = await Promise.all(keys.map((key) => leases.acquire(key, { waitMs: 0 })))
    for (const [i, lease] of heldLeases.entries()) {
      expect(await fixture.createStore().inspect(keys[i] ?? '')).toMatchObject({ key: keys[i], token: lease.token })
      await lease.renew()
      await lease.release()
    }

    // The naive lock accepts an empty key, fails with raw driver errors, and ignores a trailing space.
    if (SOAK) {
      const naive = new NaiveRowLock(fixture.createPool())
      expect(await naive.acquire('', 'a', 60_000)).toBe(true)
      expect(await captureError(naive.acquire('x'.repeat(65), 'a', 60_000))).toMatchObject({
        code: STRING_DATA_RIGHT_TRUNCATION,
      })
      expect(await captureError(naive.acquire('a\0b', 'a', 60_000))).toMatchObject({
        code: CHARACTER_NOT_IN_REPERTOIRE,
      })
      expect(await naive.acquire('a b', 'a', 60_000)).toBe(true)
      expect(await naive.acquire('a b ', 'b', 60_000)).toBe(false)
    }
  })

  it("a key is not blocked by a key with the same 32-bit hash, or by the application's advisory lock", async () => {
    const [collision] = await fixture.server.sql<{ names: string[] }>(
      `select array_agg('name ' || n) as names from generate_series(1, 200000) n group by hashtext('name ' || n)
       having count(*) > 1 limit 1`,
    )
    const [firstKey = '', secondKey = ''] = collision?.names ?? []
    expect(firstKey).not.toBe(secondKey)
    await Promise.all([firstKey, secondKey].map((key) => acquireOrThrow(fixture.createStore(), key, 'a')))

    if (SOAK) {
      const firstNaive = new NaiveSessionLock(fixture.createPool({ max: 1 }))
      const secondNaive = new NaiveSessionLock(fixture.createPool({ max: 1 }))
      expect(await firstNaive.acquire(firstKey)).toBe(true)
      expect(await secondNaive.acquire(secondKey)).toBe(false)
      await firstNaive.release(firstKey)
    }

    // The application happens to use the number that the naive lock derives from `report`.
    const application = fixture.createPool({ max: 1 })
    await application.query("select pg_advisory_lock(hashtext('report'))")
    if (SOAK) expect(await new NaiveSessionLock(fixture.createPool({ max: 1 })).acquire('report')).toBe(false)
    await acquireOrThrow(fixture.createStore(), 'report', 'a')
    await application.query('select pg_advisory_unlock_all()')
  })

  it("an application's table with the name of the store's table causes an error, and is not changed", async () => {
    await fixture.server.sql('create table orders (key text primary key, value text)')
    await fixture.server.sql("insert into orders values ('order:1', 'mine')")
    const store = fixture.createStore({ table: 'orders' })

    const error = await captureError(store.acquire(makeAcquireRequest('order:1', 'a')))

    expect(error).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/was not created by Holdfast/),
    })
    expect(await fixture.server.sql('select * from orders')).toEqual([{ key: 'order:1', value: 'mine' }])
  })
})

describe('claims', () => {
  it("two acquires with the same holder name are two claims, and the first one's stale write is rejected", async () => {
    const store = fixture.createStore()
    const key = uniqueName()
    const holder = 'host:1'
    const firstToken = await acquireOrThrow(store, key, 'first', { holder })
    expect(await store.acquire(makeAcquireRequest(key, 'second', { holder }))).toMatchObject({ because: 'held' })
    await expireLease(store, key, 'first')
    const secondToken = await acquireOrThrow(store, key, 'second', { holder })

    const fence = postgresFence()
    const session = await fixture.connect()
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
    await write('second', secondToken)
    expect(await captureError(write('first', firstToken))).toMatchObject({ code: 'STALE_TOKEN', admitted: secondToken })

    if (SOAK) {
      const naive = new NaiveRowLock(fixture.createPool())
      expect(await naive.acquire(key, holder, 60_000)).toBe(true)
      expect(await naive.acquire(key, holder, 60_000)).toBe(true) // two holders at once
      expect(await naive.release(key, holder)).toBe(true) // frees the lock of both
    }
  })

  it('only one of two acquires through the same connection is granted, and one release frees the key', async () => {
    const store = fixture.createStore({}, fixture.createPool({ max: 1 }))
    const key = uniqueName()

    const outcomes = await Promise.all(['a', 'b'].map((claim) => store.acquire(makeAcquireRequest(key, claim))))
    expect(outcomes.map(({ is }) => is)).toEqual(['granted', 'held'])
    await store.release(makeGrant(key, 'a'))
    expect((await store.inspect(key))?.state).toBe('free')

    // Advisory locks are reentrant within a session, so both callers get the lock, and it needs two releases.
    if (SOAK) {
      const naive = new NaiveSessionLock(fixture.createPool({ max: 1 }))
      expect(await naive.acquire(key)).toBe(true)
      expect(await naive.acquire(key)).toBe(true)
      expect(await naive.release(key)).toBe(true)
      expect(await readAdvisoryLocks()).toHaveLength(1)
      expect(await naive.release(key)).toBe(true)
    }
  })

  it('an acquire that timed out leaves neither a lease nor a checked-out connection behind', async () => {
    const pool = fixture.createPool({ max: 1 })
    const key = uniqueName()
    await acquireOrThrow(fixture.createStore(), key, 'old', { ttlMs: 1 })
    const blocker = await fixture.connect()
    await blocker.query('begin')
    await blocker.query('select from holdfast_lease where key = $1 for update', [key])
    const leases = createLeases({
      store: fixture.createStore({ listen: false }, pool),
      ttlMs: 600_000,
      callTimeoutMs: 150,
    })

    expect(await captureError(leases.acquire(key, { waitMs: 200 }))).toMatchObject({ code: 'STORE_ERROR' })
    await blocker.query('rollback')
    await leases.close()

    await waitUntil('an idle connection', () => pool.idleCount === pool.totalCount)
    const nextStore = fixture.createStore()
    await waitUntil('a grant long before the TTL expires', () => acquireOrThrow(nextStore, key, 'next').catch(() => 0))

    // The naive lock's statement keeps waiting after the caller has given up, and then gets the lock.
    if (SOAK) {
      const naive = new NaiveSessionLock(fixture.createPool({ max: 1 }))
      await blocker.query('select pg_advisory_lock(hashtext($1))', [key])
      expect(await naive.acquire(key, 200)).toBe(false)
      await blocker.query('select pg_advisory_unlock(hashtext($1))', [key])
      await waitUntil('the orphaned lock', async () => (await readAdvisoryLocks()).length === 1)
      expect(await new NaiveSessionLock(fixture.createPool({ max: 1 })).acquire(key)).toBe(false)
    }
  })
})
