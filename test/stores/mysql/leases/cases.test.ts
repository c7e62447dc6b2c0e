// Tests the store with the keys, claims, isolation levels, clocks and sessions that break simpler MySQL locks. Each
// "negative control" proves that the fault which the test before it sets up really happens.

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
import { disablePruning } from '../../shared/without-pruning.js'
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

const fixture = MysqlFixture.forSuite()

beforeAll(() => fixture.createStore().install())

/** Creates a pool that runs `statement` on each new connection. */
function createPoolWithSetup(statement: string, options: PoolOptions = { connectionLimit: 2 }): Pool {
  const pool = fixture.createPool(options)
  pool.on('connection', (connection) => (connection as unknown as { query(sql: string): void }).query(statement))
  return pool
}

async function selectValue(pool: Pool, expression: string, values: unknown[] = []): Promise<unknown> {
  const [[row]] = await pool.query<RowDataPacket[]>(`SELECT ${expression} AS value`, values)
  return row?.value
}

describe('keys', () => {
  const COLLATION_EQUAL_PAIRS = [
    ['Report', 'report'],
    ['caf\u00e9', 'cafe'],
    ['ß', 's'],
    ['a', 'a '],
    ['\u{1F600}', '\u{1F601}'],
  ] as const

  it('keys that a collation considers equal are two leases, whatever the character set of the connection', async () => {
    const latin1Pool = createPoolWithSetup('SET NAMES latin1')

    for (const [first, second] of COLLATION_EQUAL_PAIRS) {
      const prefix = uniqueName()
      await acquireOrThrow(fixture.createStore(), prefix + first, 'a')
      await acquireOrThrow(fixture.createStore({}, latin1Pool), prefix + second, 'b')

      expect(await fixture.createStore().inspect(prefix + first)).toMatchObject({ key: prefix + first, claim: 'a' })
    }
  })
})

describe('other users of the database', () => {
  it("if an application's table has the name of the store's table, acquire rejects and leaves it unchanged", async () => {
    await fixture.sharedPool.query('CREATE TABLE orders (lease_key VARCHAR(64) PRIMARY KEY, value TEXT)')
    await fixture.sharedPool.query("INSERT INTO orders VALUES ('order:1', 'mine')")
    const store = fixture.createStore({ table: 'orders' })

    const error = await expectRejection(store.acquire(makeAcquireRequest('order:1', 'a')))

    expect(error).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/was not created by Holdfast/),
    })
    const [rows] = await fixture.sharedPool.query('SELECT * FROM orders')
    expect(rows).toEqual([{ lease_key: 'order:1', value: 'mine' }])
  })

  it("two keys with the same CRC32 are two leases, and the application's GET_LOCK does not block a lease", async () => {
    const firstKey = 'plumless'
    const secondKey = 'buckeroo'
    expect(crc32(firstKey)).toBe(crc32(secondKey))
    await Promise.all([firstKey, secondKey].map((key) => acquireOrThrow(fixture.createStore(), key, 'a')))

    const applicationPool = fixture.createPool({ connectionLimit: 1 })
    expect(await selectValue(applicationPool, "GET_LOCK('report', 0)")).toBe(1)
    await acquireOrThrow(fixture.createStore(), 'report', 'a')
  })
})

describe('claims', () => {
  it('two claims with the same holder name exclude each other, and a stale write of the first is rejected', async () => {
    const store = fixture.createStore()
    const key = uniqueName()
    const holder = 'host:1'

    const firstToken = await acquireOrThrow(store, key, 'first', { holder })
    expect(await store.acquire(makeAcquireRequest(key, 'second', { holder }))).toMatchObject({ because: 'held' })

    await expireLease(store, key, 'first')
    const secondToken = await acquireOrThrow(store, key, 'second', { holder })

    const fence = mysqlFence()
    const connection = await fixture.createPool({ connectionLimit: 1 }).getConnection()
    await fence.install(connection)
    const admit = async (claim: string, token: number) => {
      await connection.beginTransaction()
      try {
        await fence.admit(connection, { key, claim, token, holder })
        await connection.commit()
      } catch (error) {
        await connection.rollback()
        throw error
      }
    }

    await admit('second', secondToken)
    const error = await expectRejection(admit('first', firstToken))
    expect(error).toMatchObject({ code: 'STALE_TOKEN', admitted: secondToken })
    connection.release()
  })
})

describe('acquire', () => {
  it('if the response to an acquire is lost, a retry gets the lease, or it is withdrawn long before it expires', async () => {
    disablePruning() // A pruning pass could be using the only connection when the proxy starts to drop responses.
    const proxy = await fixture.startProxy()
    // A second connection would have to prepare the statement, and that response could be the one that is lost.
    const pool = fixture.createPool({ port: proxy.port, connectionLimit: 1 })
    const clock = createSkippingClock()
    const store = fixture.createStore({ clock }, pool)
    const retriedKey = uniqueName()
    const abandonedKey = uniqueName()
    const prepareStatements = async (key: string) => {
      for (const claim of ['warm', 'warmer', 'warmest']) {
        await acquireOrThrow(store, key, claim)
        await store.release(makeGrant(key, claim))
      }
    }

    // The proxy drops the response. Once the server has granted the lease, the clock skips to the call's timeout.
    await prepareStatements(retriedKey)
    proxy.swallowReplies()
    const rejection = expectRejection(store.acquire(makeAcquireRequest(retriedKey, 'a'), { timeoutMs: HOUR_MS }))
    await waitUntil('the acquire', async () => (await fixture.createStore().inspect(retriedKey))?.claim === 'a')
    clock.skip(HOUR_MS)
    expect(await rejection).toMatchObject({ outcome: 'unknown' })

    // The retry is not a new grant: `changes` counts the three warm-up grants and the lost one.
    proxy.heal()
    const token = await acquireOrThrow(store, retriedKey, 'a')
    expect(await fixture.createStore().inspect(retriedKey)).toMatchObject({ token, changes: 4 })

    // This client gives up instead of retrying. Its lease is orphaned until the withdrawal can reach the server.
    await prepareStatements(abandonedKey) // The timeout has replaced the connection.
    const leases = createLeases({ store, ttlMs: 60_000, callTimeoutMs: 300, closeStore: false })
    proxy.swallowReplies()
    expect(await expectRejection(leases.acquire(abandonedKey, { waitMs: 0 }))).toBeInstanceOf(StoreError)
    await waitUntil(
      'the orphaned lease',
      async () => (await fixture.createStore().inspect(abandonedKey))?.state === 'held',
    )
    proxy.heal()

    // The next client waits for only a third of the TTL, so it depends on the withdrawal.
    const nextClient = createLeases({ store: fixture.createStore() })
    const lease = await nextClient.acquire(abandonedKey, { waitMs: 20_000 })
    expect(lease.held).toBe(true)

    await lease.release()
    await leases.close()
  })

  // Nothing forces the order of the six clients, so each tries all keys twelve times.
  it('clients that compete for new keys get no deadlock and no two holders, at either common isolation level', async () => {
    for (const level of ['REPEATABLE READ', 'READ COMMITTED']) {
      const pool = createPoolWithSetup(`SET SESSION TRANSACTION ISOLATION LEVEL ${level}`, { connectionLimit: 12 })
      const keys = Array.from({ length: 8 }, () => uniqueName())
      const stores = Array.from({ length: 6 }, () => fixture.createStore({}, pool))
      const claimsByKey = new Map<string, string>()
      let grantCount = 0

      await Promise.all(
        stores.map(async (store) => {
          for (let round = 0; round < 12; round++) {
            await Promise.all(
              keys.map(async (key) => {
                const claim = systemRandom.claim()
                const response = await store.acquire(makeAcquireRequest(key, claim))
                if (response.is !== 'granted') return

                grantCount++
                expect(claimsByKey.get(key)).toBeUndefined()
                claimsByKey.set(key, claim)
                await store.renew([{ key, claim, ttlMs: HOUR_MS }])
                claimsByKey.delete(key)
                expect(await store.release(makeGrant(key, claim))).toEqual({ is: 'released' })
              }),
            )
            // Pruning runs while the other clients are still competing.
            if (round % 4 === 3) await store.prune({ olderThanMs: 0 })
          }
        }),
      )

      expect(grantCount).toBeGreaterThan(keys.length)
    }
  })

  it('an acquire runs at READ COMMITTED, whatever the default of the session', async () => {
    const pool = createPoolWithSetup('SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE')
    const key = uniqueName()
    // An uncommitted insert of the same key makes the acquire wait, so that its transaction can be inspected.
    const blockingTx = await fixture.sharedPool.getConnection()
    await blockingTx.beginTransaction()
    await blockingTx.query('INSERT INTO holdfast_lease (lease_key) VALUES (?)', [Buffer.from(key)])

    const acquiring = fixture.createStore({}, pool).acquire(makeAcquireRequest(key, 'a'), { timeoutMs: 30_000 })
    const isolationLevel = await waitUntil('the acquire that waits', async () => {
      await realSleep(150) // The server refreshes this view only if it was not read for 100 ms.
      const [rows] = await fixture.sharedPool.query<RowDataPacket[]>(
        "SELECT trx_isolation_level AS level FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'",
      )
      return rows[0]?.level
    })
    expect(isolationLevel).toBe('READ COMMITTED')

    await blockingTx.rollback()
    blockingTx.release()
    expect(await acquiring).toMatchObject({ is: 'granted' })
  })

  it('with a short innodb_lock_wait_timeout, a release of a locked row has no effect, and succeeds later', async () => {
    const store = fixture.createStore(
      { clock: createLenientClock() },
      createPoolWithSetup('SET SESSION innodb_lock_wait_timeout = 1'),
    )
    const key = uniqueName()
    await acquireOrThrow(fixture.createStore(), key, 'a')

    const lock = await lockRow(fixture.createPool(), key)
    const releasing = store.release(makeGrant(key, 'a'), { timeoutMs: 1_500 })
    expect(await expectRejection(releasing)).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    await lock.end()

    expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
    await acquireOrThrow(fixture.createStore(), key, 'b')
    expect(await store.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ holder: 'holder of b' })
  })

  it('release, acquire and renew take no gap lock that would block a neighboring key', async () => {
    const pool = fixture.createPool({ multipleStatements: true })
    const lowKey = `${uniqueName('gap')} a`
    const middleKey = `${uniqueName('gap')} m`
    const highKey = `${uniqueName('gap')} z`
    const store = fixture.createStore()
    for (const key of [lowKey, highKey]) await acquireOrThrow(store, key, 'a')

    // The outer procedures would commit, so the test calls the inner ones in its own transaction, to keep their locks.
    // It releases a held key, acquires a new key, and renews a key that has no row.
    const connection = await pool.getConnection()
    await connection.query('SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED')
    await connection.beginTransaction()
    const hex = (text: string) => Buffer.from(text).toString('hex')
    await connection.query(
      `CALL holdfast_lease_v2_release_one(X'${hex(highKey)}', 'a', @is, @wake);
       CALL holdfast_lease_v2_acquire_one(X'${hex(middleKey)}', 'b', 'h', 1000, 1000, NULL, 0, NULL, 1, @is, @t, @l, @h, @r, @w);
       CALL holdfast_lease_v2_renew_one(X'${hex(`${lowKey} not there`)}', 'b', 1000, 0, @is)`,
    )

    // These new keys sort into the gaps next to those rows.
    for (const suffix of ['0', ' between', ' after']) {
      for (const key of [lowKey, highKey]) expect(await acquireOrThrow(store, key + suffix, 'c')).toBeGreaterThan(0)
    }

    await connection.rollback()
    connection.release()
  })
})

describe('clocks', () => {
  function createSkewedClient(skewMs: number, holder: string) {
    const clock: Clock = { ...systemClock, wallMs: () => systemClock.wallMs() + skewMs }
    return createLeases({ store: fixture.createStore({ clock }), clock, holder, ttlMs: HOUR_MS / 2, closeStore: false })
  }

  it.each([
    ['behind', -HOUR_MS],
    ['ahead', HOUR_MS],
  ])(
    "clients whose clocks are two hours apart agree on the holder and the expiry, if the holder's clock is %s",
    async (_, skewMs) => {
      const firstClient = createSkewedClient(skewMs, 'first')
      const secondClient = createSkewedClient(-skewMs, 'second')
      const key = uniqueName()

      const lease = await firstClient.acquire(key)
      await lease.renew()

      expect(await secondClient.tryAcquire(key)).toBeNull()
      for (const client of [firstClient, secondClient]) {
        const [holder] = (await client.inspect(key)).holders
        expect(holder).toMatchObject({ holder: 'first', token: lease.token })
        expect(holder?.remainingMs).toBeGreaterThan(HOUR_MS / 4)
        expect(holder?.remainingMs).toBeLessThanOrEqual(HOUR_MS / 2)
      }

      await lease.release()
      expect(await secondClient.hold(key, ({ token }) => token)).toBeGreaterThan(lease.token)
      await Promise.all([firstClient.close(), secondClient.close()])
    },
  )

  const createPoolInZone = (zone: string) => createPoolWithSetup(`SET time_zone = '${zone}'`)

  it('the time zones of sessions do not change the expiry of a lease', async () => {
    for (const [holderZone, rivalZone] of [
      ['+09:00', '-05:00'],
      ['-05:00', '+09:00'],
    ] as const) {
      const key = uniqueName()
      const holderStore = fixture.createStore({}, createPoolInZone(holderZone))
      const token = await acquireOrThrow(holderStore, key, 'a', { ttlMs: 60_000 })

      const rivalStore = fixture.createStore({}, createPoolInZone(rivalZone))
      const response = await rivalStore.acquire(makeAcquireRequest(key, 'b'))

      expect(response).toMatchObject({ because: 'held', token })
      if (response.is === 'held') expect(response.remainingMs).toBeGreaterThan(0)
      if (response.is === 'held') expect(response.remainingMs).toBeLessThanOrEqual(60_000)
    }
  })

  it('negative control: a session in another time zone has another local time', async () => {
    expect(await selectValue(createPoolInZone('+09:00'), 'TIMESTAMPDIFF(HOUR, UTC_TIMESTAMP(), NOW())')).toBe(9)
  })

  it('a lease expires although the local time repeats, as at the end of daylight saving time', async () => {
    // `timestamp` fixes a session's clock. The winter sessions are an hour later, but have the same local time.
    const nowSeconds = Math.floor(Date.now() / 1_000)
    const summerPool = createPoolWithSetup(`SET time_zone = '+02:00', timestamp = ${nowSeconds}`)
    const winterPool = createPoolWithSetup(`SET time_zone = '+01:00', timestamp = ${nowSeconds + 3_600}`)
    expect(await selectValue(winterPool, 'NOW()')).toEqual(await selectValue(summerPool, 'NOW()'))
    const table = uniqueName('daylight')
    await fixture.createStore({ table }).install()

    const token = await acquireOrThrow(fixture.createStore({ table }, summerPool), 'key', 'a', { ttlMs: 60_000 })

    const summerResponse = await fixture.createStore({ table }, summerPool).acquire(makeAcquireRequest('key', 'b'))
    expect(summerResponse).toMatchObject({ because: 'held' })
    expect(await acquireOrThrow(fixture.createStore({ table }, winterPool), 'key', 'c')).toBeGreaterThan(token)
  })
})

describe('sessions', () => {
  it('a lease survives when all sessions are killed', async () => {
    const pool = fixture.createPool({ connectionLimit: 2 })
    const store = fixture.createStore({}, pool)
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')

    await killOtherSessions()

    expect(await fixture.createStore().acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ because: 'held' })
    expect(await store.acquire(makeAcquireRequest(key, 'a'))).toMatchObject({ is: 'granted', token })
  })

  it('negative control: a GET_LOCK lock is lost when all sessions are killed', async () => {
    const key = uniqueName()
    expect(await selectValue(fixture.createPool({ connectionLimit: 1 }), 'GET_LOCK(?, 0)', [key])).toBe(1)

    await killOtherSessions()

    expect(await selectValue(fixture.createPool({ connectionLimit: 1 }), 'GET_LOCK(?, 30)', [key])).toBe(1)
  })

  it('a lease survives when the server closes idle sessions (wait_timeout)', async () => {
    // The server closes a session after one idle second, and the renewals are three seconds apart.
    const pool = createPoolWithSetup('SET SESSION wait_timeout = 1')
    const leases = createLeases({ store: fixture.createStore({}, pool), closeStore: false })
    const key = uniqueName()
    const lease = await leases.acquire(key, { ttlMs: 60_000, renewEveryMs: 3_000 })

    // The query is retried, because the server may already have closed the first session.
    const sessionId = await waitUntil('a session', () => selectValue(pool, 'CONNECTION_ID()').catch(() => undefined))
    const sessionExists = () =>
      selectValue(fixture.sharedPool, 'EXISTS (SELECT 1 FROM information_schema.processlist WHERE id = ?)', [sessionId])
    await waitUntil('the end of the session', async () => (await sessionExists()) === 0)

    const deadlineMs = () => performance.now() + lease.remainingMs
    const oldDeadlineMs = deadlineMs()
    await waitUntil('a renewal', () => deadlineMs() > oldDeadlineMs + 1_000)
    expect(await fixture.createStore().acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ because: 'held' })

    await lease.release()
    await leases.close()
  })

  it('a lease can be released on a different connection from the one that acquired it', async () => {
    for (const connectionLimit of [1, 2, 10]) {
      const stores = [1, 2, 3].map(() => fixture.createStore({}, fixture.createPool({ connectionLimit })))
      const key = uniqueName()

      for (let round = 0; round < 10; round++) {
        const responses = await Promise.all(
          stores.map((store, index) => store.acquire(makeAcquireRequest(key, `${round} ${index}`))),
        )
        const winnerIndex = responses.findIndex(({ is }) => is === 'granted')
        expect(responses.filter(({ is }) => is === 'granted')).toHaveLength(1)

        const otherStore = stores[(winnerIndex + 1) % 3]
        expect(await otherStore?.release(makeGrant(key, `${round} ${winnerIndex}`))).toEqual({ is: 'released' })
      }

      expect(await fixture.createStore().inspect(key)).toMatchObject({ state: 'free', changes: 10 })
    }
  })

  it('a renewal or a retry that changes no row succeeds, whether the connection counts found or changed rows', async () => {
    for (const flags of [['-FOUND_ROWS'], ['FOUND_ROWS']]) {
      const pool = fixture.createPool({ flags, connectionLimit: 2 })
      const store = fixture.createStore({}, pool)
      const keys = [uniqueName(), uniqueName(), uniqueName()]
      const tokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a', { ttlMs: HOUR_MS })))

      for (let round = 0; round < 5; round++) {
        // The TTL is shorter than the remaining time, so nothing changes.
        const renewals = keys.map((key) => ({ key, claim: 'a', ttlMs: 1_000 }))
        expect((await store.renew(renewals)).map(({ is }) => is)).toEqual(['renewed', 'renewed', 'renewed'])
        expect(await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a', { ttlMs: 1_000 })))).toEqual(tokens)
      }

      for (const attempt of [1, 2]) {
        const releases = await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
        expect(releases, `attempt ${attempt}`).toEqual(keys.map(() => ({ is: 'released' })))
      }

      expect(await store.acquire(makeAcquireRequest(keys[0] ?? '', 'a'))).toMatchObject({ because: 'ended' })
      const nextTokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'b')))
      for (const [i, token] of nextTokens.entries()) expect(token).toBeGreaterThan(tokens[i] ?? 0)
    }
  })

  it('negative control: without FOUND_ROWS, an update that changes nothing reports no affected row', async () => {
    const key = uniqueName()
    await acquireOrThrow(fixture.createStore(), key, 'a')
    const noOpSql = 'UPDATE holdfast_lease SET lease_key = lease_key WHERE lease_key = ?'

    for (const [flag, affectedRows] of [
      ['-FOUND_ROWS', 0],
      ['FOUND_ROWS', 1],
    ] as const) {
      const [result] = await fixture.createPool({ flags: [flag] }).query<ResultSetHeader>(noOpSql, [Buffer.from(key)])
      expect(result, flag).toMatchObject({ affectedRows })
    }
  })
})

async function killOtherSessions(): Promise<void> {
  const pool = fixture.createPool({ connectionLimit: 1 })
  const [rows] = await pool.query<RowDataPacket[]>(
    "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user = 'root'",
  )
  for (const { id } of rows) await pool.query(`KILL ${id}`).catch(() => {})
}
