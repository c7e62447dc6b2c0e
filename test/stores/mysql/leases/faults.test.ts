// Tests the store on real servers under faults: crashes, killed sessions, rows that other transactions have locked,
// exhausted pools, lost responses, a server clock that jumps, and an unsupported binary log format.

import type { Pool, RowDataPacket } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/core/errors.js'
import { createLeases, type Leases } from '../../../../src/index.js'
import { mysqlFence, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { freePort } from '../../../servers/ports.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { createLenientClock, readRenewedAfterMs } from '../../shared/sql/timing.js'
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

const fence = mysqlFence()
const defaultFixture = MysqlFixture.forSuite()
// With --sysdate-is-now, even SYSDATE() returns the time at which its statement began, before any wait for a lock.
const unusualFixture = MysqlFixture.forSuite({
  args: ['--sysdate-is-now', '--default-time-zone=+05:30', '--transaction-isolation=SERIALIZABLE'],
})

/** Clients that take turns holding one lease, and log its token in two tables: one with a fence, one without. */
class CompetingWriters {
  readonly #pools: Pool[]
  readonly #clients: Leases[]
  readonly #key: string
  readonly errors: unknown[] = []
  writeCount = 0
  #isStopped = false
  #loops: Promise<unknown> = Promise.resolve()

  constructor(fixture: MysqlFixture, key: string, count: number) {
    this.#key = key
    this.#pools = Array.from({ length: count }, () => fixture.createPool({ connectionLimit: 3 }))
    // The TTL is long because, without a fence, tokens stay in order only if no holder stalls for a whole TTL.
    this.#clients = this.#pools.map((pool) => createLeases({ store: mysqlStore(pool), ttlMs: HOUR_MS }))
  }

  static async install(pool: Pool): Promise<void> {
    await fence.install(pool)
    await pool.query('CREATE TABLE fenced_log (place INT AUTO_INCREMENT PRIMARY KEY, token BIGINT)')
    await pool.query('CREATE TABLE plain_log (place INT AUTO_INCREMENT PRIMARY KEY, token BIGINT)')
  }

  start(): void {
    this.#loops = Promise.all(this.#clients.map((leases, i) => this.#writeUntilStopped(leases, this.#pools[i])))
  }

  async #writeUntilStopped(leases: Leases, pool: Pool | undefined): Promise<void> {
    while (!this.#isStopped) {
      try {
        await leases.hold(this.#key, { waitMs: 1_000 }, async ({ grant }) => {
          const tx = await pool?.getConnection()
          if (tx === undefined) return
          try {
            await tx.query('INSERT INTO plain_log (token) VALUES (?)', [grant.token])

            await tx.beginTransaction()
            await fence.admit(tx, grant)
            await tx.query('INSERT INTO fenced_log (token) VALUES (?)', [grant.token])
            await tx.commit()
            this.writeCount++
          } finally {
            tx.destroy()
          }
        })
      } catch (error) {
        this.errors.push(error)
        await realSleep(20)
      }
    }
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    await this.#loops
    await Promise.all(this.#clients.map((leases) => leases.close()))
  }
}

/** Whether no token in the log is lower than the one before it. Fails if the log is too short to tell. */
async function areTokensInOrder(pool: Pool, table: string): Promise<boolean> {
  const [rows] = await pool.query<RowDataPacket[]>(`SELECT token FROM ${table} ORDER BY place`)
  expect(rows.length).toBeGreaterThan(10)
  return rows.every((row, i) => i === 0 || row.token >= rows[i - 1]?.token)
}

describe('a server that crashes', () => {
  const fixture = MysqlFixture.forSuite()

  it('a crash loses no confirmed acquire, renewal, release or withdrawal, and tokens keep rising', async () => {
    const key = uniqueName()
    const store = fixture.createStore({}, fixture.createPool())
    const crashAndRestart = async () => {
      await fixture.server.kill()
      await fixture.server.start()
    }

    // An acquire survives.
    const firstToken = await acquireOrThrow(store, key, 'a', { ttlMs: 120_000 })
    await crashAndRestart()
    expect(await retryUntilConnected(() => store.acquire(makeAcquireRequest(key, 'b')))).toMatchObject({
      because: 'held',
      token: firstToken,
    })

    // A renewal survives.
    expect((await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]))[0]?.is).toBe('renewed')
    await crashAndRestart()
    expect((await retryUntilConnected(() => store.inspect(key)))?.remainingMs).toBeGreaterThan(120_000)

    // A release survives.
    await store.release(makeGrant(key, 'a'))
    await crashAndRestart()
    expect(await retryUntilConnected(() => store.release(makeGrant(key, 'a')))).toEqual({ is: 'released' })
    expect(await store.acquire(makeAcquireRequest(key, 'a'))).toMatchObject({ because: 'ended' })

    // A withdrawal survives.
    await store.withdraw(key, 'c')
    await crashAndRestart()
    expect(await retryUntilConnected(() => store.acquire(makeAcquireRequest(key, 'c')))).toMatchObject({
      because: 'ended',
    })

    // The server crashes as soon as the first of many concurrent acquires returns. Every confirmed one survives.
    const keys = Array.from({ length: 60 }, () => uniqueName())
    const acquires = keys.map((batchKey) => store.acquire(makeAcquireRequest(batchKey, 'd')))
    await Promise.race(acquires)
    await fixture.server.kill()
    const outcomes = await Promise.allSettled(acquires)
    await fixture.server.start()
    for (const [i, outcome] of outcomes.entries()) {
      if (outcome.status === 'rejected') {
        expect(outcome.reason).toBeInstanceOf(StoreError)
        continue
      }
      const record = await retryUntilConnected(() => store.inspect(keys[i] ?? ''))
      expect(record).toMatchObject({
        state: 'held',
        claim: 'd',
        ...(outcome.value.is === 'granted' && { token: outcome.value.token }),
      })
    }

    const lastToken = await acquireOrThrow(store, key, 'e')
    expect(lastToken).toBeGreaterThan(firstToken)
  })

  it('despite a crash and killed sessions, clients write their tokens in order, with and without a fence', async () => {
    const key = uniqueName()
    await CompetingWriters.install(fixture.createPool())
    const writers = new CompetingWriters(fixture, key, 4)
    const waitForMoreWrites = (countBefore = writers.writeCount) =>
      waitUntil('more writes', () => writers.writeCount >= countBefore + 8)
    writers.start()

    // The first and the third round kill all sessions, and the second crashes the server.
    let killedSessionCount = 0
    for (let round = 1; round <= 3; round++) {
      await waitForMoreWrites()
      if (round === 2) {
        await fixture.server.kill()
        await fixture.server.start()
      } else killedSessionCount += await killOtherSessions(fixture.createPool({ connectionLimit: 1 }))
    }
    await waitForMoreWrites()
    await writers.stop()

    expect(killedSessionCount).toBeGreaterThan(4) // Most of them were running a statement.
    expect(await areTokensInOrder(fixture.createPool(), 'fenced_log')).toBe(true)
    expect(await areTokensInOrder(fixture.createPool(), 'plain_log')).toBe(true)
  })
})

describe('rows that another transaction has locked', () => {
  const fixtures = { 'default settings': defaultFixture, '--sysdate-is-now, another time zone': unusualFixture }
  for (const [settings, fixture] of Object.entries(fixtures)) {
    it(`a lease that expires while its row is locked is not renewed, and the next gets its full TTL (${settings})`, async () => {
      const store = fixture.createStore()
      const key = uniqueName()
      const otherKey = uniqueName()
      const firstToken = await acquireOrThrow(store, key, 'a', { ttlMs: 700 })
      await acquireOrThrow(store, otherKey, 'a')

      // A renewal and the next acquire start while the row is locked, and the lock is kept until the lease has expired.
      // Both must therefore decide by the time at which they get the row. Other keys are not delayed.
      const lock = await lockRow(fixture.createPool(), key)
      const renewal = store.renew([{ key, claim: 'a', ttlMs: 60_000 }], { timeoutMs: 30_000 })
      const nextAcquire = store.acquire(makeAcquireRequest(key, 'b', { ttlMs: 60_000 }), { timeoutMs: 30_000 })
      await waitUntil('the expiry', async () => (await store.inspect(key))?.state === 'free')
      expect(await store.renew([{ key: otherKey, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      await lock.end()

      expect(await renewal).toMatchObject([{ is: 'lost' }])
      expect(await nextAcquire).toMatchObject({ is: 'granted' })
      const [[row]] = await fixture.sharedPool.query<RowDataPacket[]>(
        'SELECT * FROM holdfast_lease WHERE lease_key = ?',
        [Buffer.from(key)],
      )
      expect(row?.expires_us - row?.granted_us).toBe(60_000_000)
      // A token is the time of its grant in microseconds, so the new lease began after the first one's 700 ms.
      expect(row?.granted_us - firstToken).toBeGreaterThanOrEqual(700_000)
    })
  }

  const fixture = defaultFixture

  it('if a row stays locked beyond the timeout, its operations reject with outcome none, and the pool still works', async () => {
    const pool = fixture.createPool({ connectionLimit: 2 })
    const store = fixture.createStore({ clock: createLenientClock() }, pool)
    const keys = [uniqueName(), uniqueName(), uniqueName()]
    for (const key of keys) await acquireOrThrow(store, key, 'a')
    const lockingPool = fixture.createPool()
    const locks = await Promise.all(keys.map((key) => lockRow(lockingPool, key)))

    const shortTimeout = { timeoutMs: 1_500 }
    const operations = [
      ...keys.map((key) => store.acquire(makeAcquireRequest(key, 'b'), shortTimeout)),
      ...keys.map((key) => store.release(makeGrant(key, 'a'), shortTimeout)),
      ...keys.map((key) => store.withdraw(key, 'c', shortTimeout)),
      ...keys.map((key) => store.revoke(key, {}, shortTimeout)),
    ]
    for (const error of await Promise.all(operations.map((operation) => expectRejection(operation)))) {
      expect(error).toMatchObject({ outcome: 'none' })
    }

    // The rows are still locked, so this would fail if the operations had left the two connections waiting for them.
    await acquireOrThrow(store, uniqueName(), 'a')

    await Promise.all(locks.map((lock) => lock.end()))
    for (const key of keys) expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
  })

  it('a lease is renewed while the application keeps a transaction open on the same pool', async () => {
    const pool = fixture.createPool({ connectionLimit: 2 })
    const leases = createLeases({ store: mysqlStore(pool), ttlMs: 60_000, renewEveryMs: 500 })
    const key = uniqueName()

    await leases.hold(key, async ({ signal, grant }) => {
      const tx = await pool.getConnection()
      await tx.beginTransaction()
      await tx.query('SELECT * FROM holdfast_lease') // The transaction keeps a snapshot from before the renewal.

      const observer = fixture.createStore()
      const { heldMs = 0 } = (await observer.inspect(key)) ?? {}
      await waitUntil('a renewal', async () => (await readRenewedAfterMs(observer, key)) > heldMs + 500)
      expect(await observer.inspect(key)).toMatchObject({ state: 'held', token: grant.token })

      await tx.commit()
      tx.release()
      expect(signal.aborted).toBe(false)
    })
    await leases.close()
  })
})

describe('pools', () => {
  const fixture = defaultFixture

  it('without a free connection, a call rejects with outcome none and names the pool, and later calls work', async () => {
    const pool = fixture.createPool({ connectionLimit: 1 })
    const store = fixture.createStore({}, pool)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')

    const onlyConnection = await pool.getConnection()
    for (const operation of [
      () => store.acquire(makeAcquireRequest(uniqueName(), 'b'), { timeoutMs: 100 }),
      () => store.release(makeGrant(key, 'a'), { timeoutMs: 100 }),
      () => store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }], { timeoutMs: 100 }),
      () => store.inspect(key, { timeoutMs: 100 }),
    ]) {
      expect(await expectRejection(operation())).toMatchObject({
        outcome: 'none',
        message: expect.stringMatching(/not sent.*its own pool/),
      })
    }

    onlyConnection.release()
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    // This pool fails immediately instead of queueing the request.
    const failFastPool = fixture.createPool({ connectionLimit: 1, waitForConnections: false })
    const failFastConnection = await failFastPool.getConnection()
    const failFastStore = fixture.createStore({}, failFastPool)
    const error = await expectRejection(failFastStore.acquire(makeAcquireRequest(uniqueName(), 'a')))
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/its own pool/) })
    failFastConnection.release()
  })

  it('a pool of one connection is enough for hundreds of operations and a waiting client', async () => {
    const pool = fixture.createPool({ connectionLimit: 1 })
    const store = fixture.createStore({}, pool)
    const keys = Array.from({ length: 300 }, () => uniqueName())
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    const leases = createLeases({ store: mysqlStore(pool), closeStore: false })
    const waitingAcquire = leases.acquire(keys[0] ?? '', { waitMs: 20_000 })

    const renewals = await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))
    expect(renewals.every(({ is }) => is === 'renewed')).toBe(true)

    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    const lease = await waitingAcquire
    await lease.release()
    await leases.close()
  })

  it('with a closed pool, an unreachable server or failed authentication, a call rejects with outcome none', async () => {
    const pool = fixture.server.pool()
    const store = mysqlStore(pool)
    await acquireOrThrow(store, uniqueName(), 'a')
    await pool.end()
    const closedPoolError = await expectRejection(store.acquire(makeAcquireRequest(uniqueName(), 'a')))
    expect(closedPoolError).toMatchObject({ outcome: 'none' })

    const unreachableStore = fixture.createStore({}, fixture.createPool({ port: await freePort() }))
    const unreachableError = await expectRejection(unreachableStore.acquire(makeAcquireRequest(uniqueName(), 'a')))
    expect(unreachableError).toMatchObject({ outcome: 'none', message: expect.stringMatching(/cannot be reached/) })

    const unknownUserStore = fixture.createStore({}, fixture.createPool({ user: 'nobody', password: 'x' }))
    const authenticationError = await expectRejection(unknownUserStore.inspect('x'))
    expect(authenticationError).toMatchObject({ outcome: 'none', message: expect.stringMatching(/user and password/) })
  })

  it('if the server hangs, the call rejects with outcome unknown, and its connection is not used again', async () => {
    const proxy = await fixture.startProxy()
    const store = fixture.createStore({}, fixture.createPool({ port: proxy.port, connectionLimit: 1 }))
    const key = uniqueName()
    // Another store acquires: a store's first write starts a pruning pass, which would take the only connection.
    await acquireOrThrow(fixture.createStore(), key, 'a')
    await store.inspect(key) // Opens the connection.

    proxy.hang()
    const error = await expectRejection(store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }], { timeoutMs: 200 }))
    expect(error).toMatchObject({ outcome: 'unknown' })

    proxy.heal()
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    expect(proxy.counts.accepted, 'connections opened').toBe(2)
  })
})

describe('a lost response', () => {
  const fixture = defaultFixture

  // Each time, the proxy drops the response, the test waits until the server has applied the operation, and the clock
  // then skips to the call's timeout.
  it('if the response to a renewal or a release is lost, its outcome is unknown, and a retry succeeds', async () => {
    const proxy = await fixture.startProxy()
    const clock = createSkippingClock()
    const proxiedStore = fixture.createStore({ clock }, fixture.createPool({ port: proxy.port, connectionLimit: 1 }))
    const directStore = fixture.createStore()
    const key = uniqueName()
    const token = await acquireOrThrow(proxiedStore, key, 'a', { ttlMs: 600_000 })
    const renew = (ttlMs = HOUR_MS, timeoutMs = 10_000) =>
      proxiedStore.renew([{ key, claim: 'a', ttlMs }], { timeoutMs })

    /**
     * Runs each operation twice on the connection, so that its statement is prepared. Otherwise the proxy would drop
     * the response to the preparation, and the operation would never be sent.
     */
    const prepareStatements = async () => {
      for (const claim of ['one', 'two']) {
        const warmUpKey = uniqueName()
        await acquireOrThrow(proxiedStore, warmUpKey, claim)
        await renew(1) // A shorter TTL leaves the lease unchanged.
        await proxiedStore.release(makeGrant(warmUpKey, claim))
      }
    }

    await prepareStatements()
    proxy.swallowReplies()
    const renewalError = expectRejection(renew(HOUR_MS, HOUR_MS))
    await waitUntil('the renewal', async () => ((await directStore.inspect(key))?.remainingMs ?? 0) > 600_000)
    clock.skip(HOUR_MS)
    expect(await renewalError).toMatchObject({ outcome: 'unknown' })
    proxy.heal()
    expect(await renew()).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])

    await prepareStatements() // The timeout has replaced the connection.
    proxy.swallowReplies()
    const releaseError = expectRejection(proxiedStore.release(makeGrant(key, 'a', token), { timeoutMs: HOUR_MS }))
    await waitUntil('the release', async () => (await directStore.inspect(key))?.state === 'free')
    clock.skip(HOUR_MS)
    expect(await releaseError).toMatchObject({ outcome: 'unknown' })
    proxy.heal()
    expect(await proxiedStore.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
  })
})

describe('the clock of the server', () => {
  const fixture = MysqlFixture.forSuite({ stepped: true })

  it("a lease expires if the server's clock jumps forward, stays held if it jumps back, and tokens always rise", async () => {
    const store = fixture.createStore()
    const prunedStore = fixture.createStore({ table: 'pruned' })
    // Under faketime, creating the tables can take longer than the timeout of an acquire.
    for (const newStore of [store, prunedStore]) await newStore.install()
    const key = uniqueName()
    const heldKey = uniqueName()
    const tokens = [await acquireOrThrow(store, key, 'a', { ttlMs: 60_000 })]

    // The clock jumps an hour ahead. Tokens come from the clock, so the next ones are an hour ahead too.
    fixture.server.setClock(3_600)
    expect(await store.renew([{ key, claim: 'a', ttlMs: 60_000 }])).toEqual([{ is: 'lost', reason: 'expired' }])
    tokens.push(await acquireOrThrow(store, key, 'b', { ttlMs: 60_000 }))
    await acquireOrThrow(store, heldKey, 'a', { ttlMs: 60_000 })

    // Pruning deletes the rows that have such tokens.
    const prunedKeys = ['k', 'l', 'm']
    const tokensBeforePrune = await Promise.all(prunedKeys.map((name) => acquireOrThrow(prunedStore, name, 'a')))
    await Promise.all(prunedKeys.map((name) => prunedStore.release(makeGrant(name, 'a'))))
    expect(await prunedStore.prune({ olderThanMs: 0 })).toBe(3)

    // The clock jumps back by two hours, to an hour behind the real time.
    fixture.server.setClock(-3_600)
    const tokensAfterPrune = await Promise.all(prunedKeys.map((name) => acquireOrThrow(prunedStore, name, 'b')))
    expect(Math.min(...tokensAfterPrune)).toBeGreaterThan(Math.max(...tokensBeforePrune))
    expect(await store.acquire(makeAcquireRequest(heldKey, 'b'))).toMatchObject({ because: 'held' })
    expect(await store.renew([{ key: heldKey, claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])

    for (const claim of ['c', 'd']) {
      await store.release(makeGrant(key, (await store.inspect(key))?.claim ?? ''))
      tokens.push(await acquireOrThrow(store, key, claim))
    }
    expect([...tokens].sort((a, b) => a - b)).toEqual(tokens)
    expect(new Set(tokens).size).toBe(tokens.length)

    fixture.server.setClock(0)
  })
})

describe('a binary log', () => {
  // The procedures run at READ COMMITTED, where the server cannot log writes in the STATEMENT format.
  const fixture = MysqlFixture.forSuite({ args: ['--log-bin', '--binlog-format=STATEMENT', '--server-id=1'] })

  it('binlog_format STATEMENT and a read-only server cause errors that name them, and MIXED works', async () => {
    const formatError = await expectRejection(fixture.createStore().acquire(makeAcquireRequest(uniqueName(), 'a')))
    expect(formatError).toMatchObject({ outcome: 'none', message: expect.stringMatching(/binlog_format is STATEMENT/) })

    // The global setting applies only to new sessions, so the store needs a new pool.
    await fixture.sharedPool.query("SET GLOBAL binlog_format = 'MIXED'")
    const store = fixture.createStore({}, fixture.createPool())
    const keys = [uniqueName(), uniqueName(), uniqueName()]
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))

    // read_only does not restrict root, so this needs an ordinary user.
    await fixture.sharedPool.query("CREATE USER app@'%'")
    await fixture.sharedPool.query("GRANT ALL ON test.* TO app@'%'")
    await fixture.sharedPool.query('SET GLOBAL read_only = 1')
    const readOnlyError = await expectRejection(
      fixture.createStore({}, fixture.createPool({ user: 'app' })).acquire(makeAcquireRequest(uniqueName(), 'a')),
    )
    expect(readOnlyError).toMatchObject({ outcome: 'none', message: expect.stringMatching(/replica or read-only/) })
  })
})

/** Retries a call after each StoreError, until the pool has replaced its broken connections. */
async function retryUntilConnected<T>(call: () => Promise<T>): Promise<T> {
  let response: { value: T } | undefined
  await waitUntil('a response', async () => {
    try {
      response = { value: await call() }
    } catch (error) {
      if (!(error instanceof StoreError)) throw error
    }
    return response !== undefined
  })
  return (response as unknown as { value: T }).value
}

/** Returns the number of sessions that it found. */
async function killOtherSessions(pool: Pool): Promise<number> {
  const [rows] = await pool.query<RowDataPacket[]>(
    "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user = 'root'",
  )
  for (const { id } of rows) await pool.query(`KILL ${id}`).catch(() => {})
  return rows.length
}
