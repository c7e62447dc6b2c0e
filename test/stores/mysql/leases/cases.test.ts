// The store under keys, claims, isolation levels, clocks and sessions that break simpler locks in MySQL. A negative
// control proves that the fault which its neighbour stages really happens.

import { crc32 } from 'node:zlib'
import type { Pool, PoolOptions, ResultSetHeader, RowDataPacket } from 'mysql2/promise'
import { beforeAll, describe, expect, it } from 'vitest'
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import { StoreError } from '../../../../src/core/errors.js'
import { systemRandom } from '../../../../src/core/random.js'
import { createLeases } from '../../../../src/index.js'
import { mysqlFence } from '../../../../src/stores/mysql/index.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { createLenientClock, expireLease } from '../../shared/sql/timing.js'
import {
  acquireOrThrow,
  expectRejection,
  HOUR_MS,
  lockRow,
  MysqlFixture,
  makeAcquireRequest,
  makeGrant,
  uniqueName,
} from '../harness.js'

const bench = MysqlFixture.forSuite()

beforeAll(() => bench.createStore().install())

/** A pool whose sessions begin with `statement`. */
function poolWith(statement: string, options: PoolOptions = { connectionLimit: 2 }): Pool {
  const pool = bench.createPool(options)
  pool.on('connection', (connection) => (connection as unknown as { query(sql: string): void }).query(statement))
  return pool
}

async function select(pool: Pool, expression: string, values: unknown[] = []): Promise<unknown> {
  const [[row]] = await pool.query<RowDataPacket[]>(`SELECT ${expression} AS value`, values)
  return row?.value
}

describe('keys', () => {
  const PAIRS = [
    ['Report', 'report'],
    ['caf\u00e9', 'cafe'],
    ['ß', 's'],
    ['a', 'a '],
    ['\u{1F600}', '\u{1F601}'],
  ] as const

  it('keys that a collation considers equal are two leases, whatever the character set of the connection', async () => {
    const latin1 = poolWith('SET NAMES latin1')
    for (const [one, two] of PAIRS) {
      const prefix = uniqueName()
      await acquireOrThrow(bench.createStore(), prefix + one, 'a')
      await acquireOrThrow(bench.createStore({}, latin1), prefix + two, 'b')
      expect(await bench.createStore().inspect(prefix + one)).toMatchObject({ key: prefix + one, claim: 'a' })
    }
  })
})

describe('other users of the database', () => {
  it("a foreign table with the name of the store's table is reported, and not changed", async () => {
    await bench.sharedPool.query('CREATE TABLE orders (lease_key VARCHAR(64) PRIMARY KEY, value TEXT)')
    await bench.sharedPool.query("INSERT INTO orders VALUES ('order:1', 'mine')")
    expect(
      await expectRejection(bench.createStore({ table: 'orders' }).acquire(makeAcquireRequest('order:1', 'a'))),
    ).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/was not created by Holdfast/),
    })
    expect((await bench.sharedPool.query('SELECT * FROM orders'))[0]).toEqual([{ lease_key: 'order:1', value: 'mine' }])
  })

  it('two keys with the same CRC32 are two leases, and a named lock of the application is none', async () => {
    const [one, two] = ['plumless', 'buckeroo']
    expect(crc32(one)).toBe(crc32(two))
    await Promise.all([one, two].map((name) => acquireOrThrow(bench.createStore(), name, 'a')))

    const application = bench.createPool({ connectionLimit: 1 })
    expect(await select(application, "GET_LOCK('report', 0)")).toBe(1)
    await acquireOrThrow(bench.createStore(), 'report', 'a')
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
    const fence = mysqlFence()
    const session = await bench.createPool({ connectionLimit: 1 }).getConnection()
    await fence.install(session)
    const write = async (claim: string, token: number) => {
      await session.beginTransaction()
      try {
        await fence.admit(session, { key, claim, token, holder })
        await session.commit()
      } catch (error) {
        await session.rollback()
        throw error
      }
    }
    await write('second', second)
    expect(await expectRejection(write('first', first))).toMatchObject({ code: 'STALE_TOKEN', admitted: second })
    session.release()
  })
})

describe('acquire', () => {
  it('after a lost reply the repeated acquire succeeds, or the lease is withdrawn long before it expires', async () => {
    const proxy = await bench.startProxy()
    // On a second connection, the lost reply could be the one to the preparation of the statement.
    const pool = bench.createPool({ port: proxy.port, connectionLimit: 1 })
    const clock = createSkippingClock()
    const store = bench.createStore({ clock }, pool)
    const [kept, given] = [uniqueName(), uniqueName()]
    for (const claim of ['warm', 'warmer', 'warmest']) {
      for (const key of [kept, given]) {
        await acquireOrThrow(store, key, claim)
        await store.release(makeGrant(key, claim))
      }
    }
    proxy.swallowReplies()
    const error = expectRejection(store.acquire(makeAcquireRequest(kept, 'a'), { timeoutMs: HOUR_MS }))
    await waitUntil('the acquire', async () => (await bench.createStore().inspect(kept))?.claim === 'a')
    clock.skip(HOUR_MS)
    expect(await error).toMatchObject({ outcome: 'unknown' })
    proxy.heal()
    const token = await acquireOrThrow(store, kept, 'a')
    expect(await bench.createStore().inspect(kept)).toMatchObject({ token, changes: 4 })

    const leases = createLeases({ store, ttlMs: 60_000, callTimeoutMs: 300, closeStore: false })
    proxy.swallowReplies()
    expect(await expectRejection(leases.acquire(given, { waitMs: 0 }))).toBeInstanceOf(StoreError)
    proxy.heal()
    const other = createLeases({ store: bench.createStore() })
    const lease = await other.acquire(given, { waitMs: 20_000 })
    expect(lease.held).toBe(true)
    await lease.release()
    await leases.close()
  })

  it('many clients acquire and release the same new keys at any isolation level without a deadlock or two holders', async () => {
    for (const level of ['REPEATABLE READ', 'READ COMMITTED']) {
      const pool = poolWith(`SET SESSION TRANSACTION ISOLATION LEVEL ${level}`, { connectionLimit: 12 })
      const names = Array.from({ length: 8 }, () => uniqueName())
      const stores = Array.from({ length: 6 }, () => bench.createStore({}, pool))
      const holders = new Map<string, string>()
      let grants = 0
      await Promise.all(
        stores.map(async (store) => {
          for (let round = 0; round < 12; round++) {
            await Promise.all(
              names.map(async (name) => {
                const claim = systemRandom.claim()
                const answer = await store.acquire(makeAcquireRequest(name, claim))
                if (answer.is !== 'granted') return
                grants++
                expect(holders.get(name)).toBeUndefined()
                holders.set(name, claim)
                await store.renew([{ key: name, claim, ttlMs: HOUR_MS }])
                holders.delete(name)
                expect(await store.release(makeGrant(name, claim))).toEqual({ is: 'released' })
              }),
            )
            if (round % 4 === 3) await store.prune({ olderThanMs: 0 })
          }
        }),
      )
      expect(grants).toBeGreaterThan(names.length)
    }
  })

  it('an acquire runs at READ COMMITTED, whatever the default of the session', async () => {
    const pool = poolWith('SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE')
    const key = uniqueName()
    const other = await bench.sharedPool.getConnection()
    await other.beginTransaction()
    await other.query('INSERT INTO holdfast_lease (lease_key) VALUES (?)', [Buffer.from(key)])
    const waits = bench.createStore({}, pool).acquire(makeAcquireRequest(key, 'a'), { timeoutMs: 30_000 }) // waits for the row of the other transaction
    const seen = await waitUntil('the acquire that waits', async () => {
      await realSleep(150) // the server refreshes this view only if it was not read for 100 ms
      const [rows] = await bench.sharedPool.query<RowDataPacket[]>(
        "SELECT trx_isolation_level AS level FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'",
      )
      return rows[0]?.level
    })
    expect(seen).toBe('READ COMMITTED')
    await other.rollback()
    other.release()
    expect(await waits).toMatchObject({ is: 'granted' })
  })

  it("a release of a locked row has no effect under the session's short lock timeout, and succeeds later", async () => {
    const store = bench.createStore(
      { clock: createLenientClock() },
      poolWith('SET SESSION innodb_lock_wait_timeout = 1'),
    )
    const key = uniqueName()
    await acquireOrThrow(bench.createStore(), key, 'a')
    const lock = await lockRow(bench.createPool(), key)
    const asked = store.release(makeGrant(key, 'a'), { timeoutMs: 1_500 })
    expect(await expectRejection(asked)).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    await lock.end()

    expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
    await acquireOrThrow(bench.createStore(), key, 'b')
    expect(await store.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ holder: 'holder of b' })
  })

  it('no operation locks a gap', async () => {
    const pool = bench.createPool({ multipleStatements: true })
    const [low, middle, high] = ['a', 'm', 'z'].map((letter) => `${uniqueName('gap')} ${letter}`) as [
      string,
      string,
      string,
    ]
    const store = bench.createStore()
    for (const key of [low, high]) await acquireOrThrow(store, key, 'a')
    // Calls the inner procedures in one transaction, to keep their locks.
    const connection = await pool.getConnection()
    await connection.query('SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED')
    await connection.beginTransaction()
    const hex = (text: string) => Buffer.from(text).toString('hex')
    await connection.query(
      `CALL holdfast_lease_v2_release_one(X'${hex(high)}', 'a', @is, @wake);
       CALL holdfast_lease_v2_acquire_one(X'${hex(middle)}', 'b', 'h', 1000, 1000, NULL, 0, NULL, 1, @is, @t, @l, @h, @r, @w);
       CALL holdfast_lease_v2_renew_one(X'${hex(`${low} not there`)}', 'b', 1000, 0, @is)`,
    )
    for (const ending of ['0', ' between', ' after']) {
      for (const key of [low, high]) expect(await acquireOrThrow(store, key + ending, 'c')).toBeGreaterThan(0)
    }
    await connection.rollback()
    connection.release()
  })
})

describe('clocks', () => {
  function clientOffBy(offMs: number, holder: string) {
    const clock: Clock = { ...systemClock, wallMs: () => systemClock.wallMs() + offMs }
    return createLeases({ store: bench.createStore({ clock }), clock, holder, ttlMs: HOUR_MS / 2, closeStore: false })
  }

  it.each([
    ['behind', -HOUR_MS],
    ['ahead', HOUR_MS],
  ])(
    'clients whose clocks are hours apart agree on the holder and its expiry, if its clock is %s',
    async (_, offMs) => {
      const [first, second] = [clientOffBy(offMs, 'first'), clientOffBy(-offMs, 'second')]
      const key = uniqueName()
      const lease = await first.acquire(key)
      await lease.renew()
      expect(await second.tryAcquire(key)).toBeNull()
      for (const client of [first, second]) {
        const [holder] = (await client.inspect(key)).holders
        expect(holder).toMatchObject({ holder: 'first', token: lease.token })
        expect(holder?.remainingMs).toBeGreaterThan(HOUR_MS / 4)
        expect(holder?.remainingMs).toBeLessThanOrEqual(HOUR_MS / 2)
      }
      await lease.release()
      expect(await second.hold(key, ({ token }) => token)).toBeGreaterThan(lease.token)
      await Promise.all([first.close(), second.close()])
    },
  )

  const zoned = (zone: string) => poolWith(`SET time_zone = '${zone}'`)

  it('the time zones of sessions do not change the expiry of a lease', async () => {
    for (const [one, two] of [
      ['+09:00', '-05:00'],
      ['-05:00', '+09:00'],
    ] as const) {
      const key = uniqueName()
      const token = await acquireOrThrow(bench.createStore({}, zoned(one)), key, 'a', { ttlMs: 60_000 })
      const held = await bench.createStore({}, zoned(two)).acquire(makeAcquireRequest(key, 'b'))
      expect(held).toMatchObject({ because: 'held', token })
      if (held.is === 'held') expect(held.remainingMs).toBeGreaterThan(0)
      if (held.is === 'held') expect(held.remainingMs).toBeLessThanOrEqual(60_000)
    }
  })

  it('negative control: a session in another time zone has another local time', async () => {
    expect(await select(zoned('+09:00'), 'TIMESTAMPDIFF(HOUR, UTC_TIMESTAMP(), NOW())')).toBe(9)
  })

  it('a lease expires although the local time repeats, as at the end of daylight saving', async () => {
    const nowSeconds = Math.floor(Date.now() / 1_000)
    const summer = poolWith(`SET time_zone = '+02:00', timestamp = ${nowSeconds}`)
    const winter = poolWith(`SET time_zone = '+01:00', timestamp = ${nowSeconds + 3_600}`)
    expect(await select(winter, 'NOW()')).toEqual(await select(summer, 'NOW()'))
    const table = uniqueName('daylight')
    await bench.createStore({ table }).install()
    const token = await acquireOrThrow(bench.createStore({ table }, summer), 'key', 'a', { ttlMs: 60_000 })
    expect(await bench.createStore({ table }, summer).acquire(makeAcquireRequest('key', 'b'))).toMatchObject({
      because: 'held',
    })
    expect(await acquireOrThrow(bench.createStore({ table }, winter), 'key', 'c')).toBeGreaterThan(token)
  })
})

describe('sessions', () => {
  it('a lease survives when all sessions are killed', async () => {
    const pool = bench.createPool({ connectionLimit: 2 })
    const store = bench.createStore({}, pool)
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')
    await killAll()
    expect(await bench.createStore().acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ because: 'held' })
    expect(await store.acquire(makeAcquireRequest(key, 'a'))).toMatchObject({ is: 'granted', token })
  })

  it('negative control: a named lock ends when all sessions are killed', async () => {
    const key = uniqueName()
    expect(await select(bench.createPool({ connectionLimit: 1 }), 'GET_LOCK(?, 0)', [key])).toBe(1)
    await killAll()
    expect(await select(bench.createPool({ connectionLimit: 1 }), 'GET_LOCK(?, 30)', [key])).toBe(1)
  })

  it('a lease survives when the server ends idle sessions (wait_timeout)', async () => {
    const pool = poolWith('SET SESSION wait_timeout = 1')
    const leases = createLeases({ store: bench.createStore({}, pool), closeStore: false })
    const key = uniqueName()
    const lease = await leases.acquire(key, { ttlMs: 60_000, renewEveryMs: 3_000 })
    // The server may have ended the first session already.
    const session = await waitUntil('a session', () => select(pool, 'CONNECTION_ID()').catch(() => undefined))
    const isOpen = () =>
      select(bench.sharedPool, 'EXISTS (SELECT 1 FROM information_schema.processlist WHERE id = ?)', [session])
    await waitUntil('the end of the session', async () => (await isOpen()) === 0)
    const deadlineMs = () => performance.now() + lease.remainingMs
    const beforeMs = deadlineMs()
    await waitUntil('a renewal', () => deadlineMs() > beforeMs + 1_000)
    expect(await bench.createStore().acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ because: 'held' })
    await lease.release()
    await leases.close()
  })

  it('a lease can be released over another connection than the one that acquired it', async () => {
    for (const connectionLimit of [1, 2, 10]) {
      const stores = [1, 2, 3].map(() => bench.createStore({}, bench.createPool({ connectionLimit })))
      const key = uniqueName()
      for (let round = 0; round < 10; round++) {
        const answers = await Promise.all(
          stores.map((store, n) => store.acquire(makeAcquireRequest(key, `${round} ${n}`))),
        )
        const holder = answers.findIndex(({ is }) => is === 'granted')
        expect(answers.filter(({ is }) => is === 'granted')).toHaveLength(1)
        expect(await stores[(holder + 1) % 3]?.release(makeGrant(key, `${round} ${holder}`))).toEqual({
          is: 'released',
        })
      }
      expect(await bench.createStore().inspect(key)).toMatchObject({ state: 'free', changes: 10 })
    }
  })

  it('a renewal that changes nothing succeeds, whether the connection counts found or changed rows', async () => {
    for (const flags of [['-FOUND_ROWS'], ['FOUND_ROWS']]) {
      const pool = bench.createPool({ flags, connectionLimit: 2 })
      const store = bench.createStore({}, pool)
      const keys = [uniqueName(), uniqueName(), uniqueName()]
      const tokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a', { ttlMs: HOUR_MS })))
      for (let round = 0; round < 5; round++) {
        // The ttl is shorter than the remaining time, so nothing changes.
        const leases = keys.map((key) => ({ key, claim: 'a', ttlMs: 1_000 }))
        expect((await store.renew(leases)).map(({ is }) => is)).toEqual(['renewed', 'renewed', 'renewed'])
        expect(await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a', { ttlMs: 1_000 })))).toEqual(tokens)
      }
      for (const n of [1, 2]) {
        const released = await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
        expect(released, `time ${n}`).toEqual(keys.map(() => ({ is: 'released' })))
      }
      expect(await store.acquire(makeAcquireRequest(keys[0] ?? '', 'a'))).toMatchObject({ because: 'ended' })
      const next = await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'b')))
      for (const [n, token] of next.entries()) expect(token).toBeGreaterThan(tokens[n] ?? 0)
    }
  })

  it('negative control: without FOUND_ROWS, an update that changes nothing counts no row', async () => {
    const key = uniqueName()
    await acquireOrThrow(bench.createStore(), key, 'a')
    const update = 'UPDATE holdfast_lease SET lease_key = lease_key WHERE lease_key = ?'
    for (const [flag, affectedRows] of [
      ['-FOUND_ROWS', 0],
      ['FOUND_ROWS', 1],
    ] as const) {
      const [result] = await bench.createPool({ flags: [flag] }).query<ResultSetHeader>(update, [Buffer.from(key)])
      expect(result, flag).toMatchObject({ affectedRows })
    }
  })
})

/** Kills all other sessions. */
async function killAll(): Promise<void> {
  const pool = bench.createPool({ connectionLimit: 1 })
  const [rows] = await pool.query<RowDataPacket[]>(
    "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user = 'root'",
  )
  for (const { id } of rows) await pool.query(`KILL ${id}`).catch(() => {})
}
