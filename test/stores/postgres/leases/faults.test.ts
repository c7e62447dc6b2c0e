// The lease store under faults of a real server, its sessions, the network and the pool: lost responses, crashes,
// terminated sessions and exhausted pools. Negative controls show how simpler locks fail.

import { type AddressInfo, connect, createServer } from 'node:net'
import { describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { waitUntil } from '../../../servers/waiting.js'
import { readRenewedAfterMs } from '../../shared/sql/timing.js'
import { clientKinds, createPgPool } from '../clients.js'
import {
  acquireOrThrow,
  captureError,
  HOUR_MS,
  makeAcquireRequest,
  makeGrant,
  PostgresFixture,
  uniqueName,
  waitForIdlePool,
} from '../harness.js'

/** Closes a client that may still hold leases. */
const closeWithoutDraining = (client: { close(options: { drainMs: number }): Promise<void> }) =>
  client.close({ drainMs: 1 }).catch(() => {})

/** A proxy that ends each connection right after the handshake, with the error of a server that is being killed. */
async function startDyingServerProxy(port: number) {
  const fields = ['SFATAL', 'VFATAL', 'C57P01', 'Mterminating connection due to unexpected postmaster exit', '', '']
  const errorBody = Buffer.from(fields.join('\0'))
  const errorHeader = Buffer.from([0x45, 0, 0, 0, 0]) // E for ErrorResponse, and the length
  errorHeader.writeInt32BE(errorBody.length + 4, 1)
  const readyForQuery = Buffer.from([0x5a, 0, 0, 0, 5, 0x49]) // Z, the last message of the handshake

  let handshakeCount = 0
  const proxy = createServer((clientSocket) => {
    const serverSocket = connect(port, '127.0.0.1')
    clientSocket.pipe(serverSocket)
    serverSocket.on('data', (chunk) => {
      const readyIndex = chunk.indexOf(readyForQuery)
      if (readyIndex === -1) return clientSocket.write(chunk)

      handshakeCount++
      clientSocket.end(Buffer.concat([chunk.subarray(0, readyIndex + readyForQuery.length), errorHeader, errorBody]))
      return serverSocket.destroy()
    })
    for (const socket of [clientSocket, serverSocket]) socket.on('error', () => {})
    clientSocket.on('close', () => serverSocket.destroy())
  })

  await new Promise<void>((resolve) => proxy.listen(0, '127.0.0.1', resolve))
  const proxyPort = (proxy.address() as AddressInfo).port
  return { port: proxyPort, countHandshakes: () => handshakeCount, close: () => proxy.close() }
}

describe('lost responses', () => {
  const fixture = PostgresFixture.forSuite()

  // Each operation takes effect while the proxy discards its response. Once a direct connection sees the effect, the
  // clock skips to the call's timeout. The operation is then repeated on a new connection.
  it.concurrent.each(clientKinds)(
    'with $name, an acquire, renewal or release whose response was lost can be repeated',
    async (kind) => {
      const proxy = await fixture.startProxy()
      const connected = kind.open(fixture.urlThrough(proxy), 1)
      const clock = createSkippingClock()
      const proxiedStore = postgresStore(connected.client, { listen: false, clock })
      const directStore = fixture.createStore()
      const key = uniqueName()
      /** Runs each operation once on the connection, since postgres.js first asks for the types of a new statement. */
      const warmUp = async () => {
        const warmUpKey = uniqueName()
        await acquireOrThrow(proxiedStore, warmUpKey, 'warm')
        await proxiedStore.renew([{ key: warmUpKey, claim: 'warm', ttlMs: HOUR_MS }])
        await proxiedStore.release(makeGrant(warmUpKey, 'warm'))
        return true
      }
      await warmUp()
      const callOptions = { timeoutMs: HOUR_MS }

      proxy.swallowReplies()
      const acquireError = captureError(proxiedStore.acquire(makeAcquireRequest(key, 'a'), callOptions))
      const token = await waitUntil('the grant', async () => (await directStore.inspect(key))?.token)
      clock.skip(HOUR_MS)
      expect(await acquireError).toMatchObject({ outcome: 'unknown' })
      proxy.cut()
      proxy.heal()
      await waitUntil('a connection', () => warmUp().catch(() => false))
      expect(await acquireOrThrow(proxiedStore, key, 'a')).toBe(token)

      proxy.swallowReplies()
      const renewalError = captureError(proxiedStore.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS }], callOptions))
      await waitUntil('the renewal', async () => ((await directStore.inspect(key))?.remainingMs ?? 0) > 1.5 * HOUR_MS)
      clock.skip(HOUR_MS)
      expect(await renewalError).toMatchObject({ outcome: 'unknown' })
      proxy.cut()
      proxy.heal()
      await waitUntil('a connection', () => warmUp().catch(() => false))
      expect(await proxiedStore.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

      proxy.swallowReplies()
      const releaseError = captureError(proxiedStore.release(makeGrant(key, 'a'), callOptions))
      await waitUntil('the release', async () => (await directStore.inspect(key))?.state === 'free')
      clock.skip(HOUR_MS)
      expect(await releaseError).toMatchObject({ outcome: 'unknown' })
      proxy.cut()
      proxy.heal()
      await waitUntil('a connection', () => warmUp().catch(() => false))
      expect(await proxiedStore.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })

      await proxiedStore.close()
      await connected.close()
    },
  )

  it.concurrent('negative control: treating a timeout as "not acquired" leaves an orphaned lease', async () => {
    const proxy = await fixture.startProxy()
    const pool = fixture.createPool({}, fixture.urlThrough(proxy))
    const clock = createSkippingClock()
    const proxiedStore = fixture.createStore({ listen: false, clock }, pool)
    const key = uniqueName()
    await acquireOrThrow(proxiedStore, uniqueName(), 'warm')
    await waitForIdlePool(pool)

    proxy.swallowReplies()
    const naiveAcquire = proxiedStore
      .acquire(makeAcquireRequest(key, 'a'), { timeoutMs: HOUR_MS })
      .catch(() => ({ is: 'held' }))
    const directStore = fixture.createStore()
    await waitUntil('the grant', () => directStore.inspect(key))
    clock.skip(HOUR_MS)
    expect((await naiveAcquire).is).toBe('held')
    proxy.heal()

    expect(await directStore.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held', holder: 'holder of a' })
  })

  it.concurrent('calls on hanging connections time out, and the pool works again after they are reset', async () => {
    const proxy = await fixture.startProxy()
    const pool = fixture.createPool({ max: 2 }, fixture.urlThrough(proxy))
    const store = fixture.createStore({ listen: false }, pool)
    // Opens both connections of the pool.
    await Promise.all([acquireOrThrow(store, uniqueName(), 'a'), pool.query('select pg_sleep(0.05)')])

    proxy.hang()
    const errors = await Promise.all(
      [1, 2, 3].map(() => captureError(store.acquire(makeAcquireRequest(uniqueName(), 'a'), { timeoutMs: 300 }))),
    )
    for (const error of errors) expect(error).toBeInstanceOf(StoreError)

    proxy.cut()
    proxy.heal()
    await waitUntil('a connection', () => acquireOrThrow(store, uniqueName(), 'b').catch(() => 0))
    await waitUntil('idle connections', () => pool.idleCount === pool.totalCount)
  })

  it.concurrent('when the server hangs, the lease signal aborts before the TTL expires (G5)', async () => {
    const proxy = await fixture.startProxy()
    const clock = createSkippingClock()
    const client = createLeases({
      store: fixture.createStore({}, fixture.createPool({}, fixture.urlThrough(proxy))),
      closeStore: false,
      clock,
    })
    const marginMs = 300_000
    const lease = await client.acquire(uniqueName(), { ttlMs: HOUR_MS, marginMs, waitMs: 30_000 })

    proxy.hang()
    clock.skip(HOUR_MS - marginMs)

    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    proxy.heal()
    await closeWithoutDraining(client)
  })
})

describe('commits to disk', () => {
  // Test servers normally run without `fsync`. With this delay, an asynchronous commit stays off disk for up to 10 s.
  const fixture = PostgresFixture.forSuite({ settings: ['fsync = on', 'wal_writer_delay = 10s'] })

  it('grants and renewals wait for the disk, while a release becomes durable with the next grant', async () => {
    const pool = createPgPool(fixture.server.url)
    const store = postgresStore(pool, { listen: false })
    const readWalPosition = async (): Promise<string> =>
      (await pool.query('select pg_current_wal_insert_lsn() as at')).rows[0].at
    const isOnDisk = async (walPosition: string): Promise<boolean> =>
      (await pool.query('select pg_current_wal_flush_lsn() >= $1 as yes', [walPosition])).rows[0].yes
    /** Tries several times, since background processes of the server may write to the WAL in between. */
    const waitsForDisk = async (write: () => Promise<unknown>) => {
      for (let attempt = 0; attempt < 3; attempt++) {
        await write()
        if (await isOnDisk(await readWalPosition())) return true
      }
      return false
    }

    const keys = [uniqueName(), uniqueName()]
    expect(await waitsForDisk(() => Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a'))))).toBe(true)
    const renewal = { key: keys[0] ?? '', claim: 'a', ttlMs: HOUR_MS }
    expect(await waitsForDisk(() => store.renew([renewal]))).toBe(true)

    for (const batchSize of [2, 1]) {
      const batchKeys = Array.from({ length: batchSize }, () => uniqueName())
      // A background process may flush the WAL at any moment. A release that waited would be on disk at every attempt.
      const releasePosition = await waitUntil('a release that is not on disk', async () => {
        const claim = uniqueName('claim')
        await Promise.all(batchKeys.map((key) => acquireOrThrow(store, key, claim)))
        await Promise.all(batchKeys.map((key) => store.release(makeGrant(key, claim))))
        const walPosition = await readWalPosition()
        return (await isOnDisk(walPosition)) ? undefined : walPosition
      })

      await Promise.all(batchKeys.map((key) => acquireOrThrow(store, key, 'next')))
      expect(await isOnDisk(releasePosition)).toBe(true)
    }

    await pool.end()
  })
})

describe('a server that crashes', () => {
  // Test servers normally run without `fsync`.
  const fixture = PostgresFixture.forSuite({ settings: ['fsync = on'] })

  // For each operation, 40 loops keep running it and acquiring their key again. The server is killed under that load,
  // and restarted.
  it('in a crash, every call settles, confirmed grants survive, and tokens keep rising', async () => {
    const pool = createPgPool(fixture.server.url, { max: 4 })
    const store = postgresStore(pool, { listen: false })
    // The last confirmed grant of each key.
    const grants = Array.from({ length: 40 }, () => makeGrant(uniqueName(), 'none', 0))
    async function reacquire(grant: Grant): Promise<void> {
      const claim = uniqueName('claim')
      const token = await acquireOrThrow(store, grant.key, claim, { replaces: grant.claim })
      expect(token).toBeGreaterThan(grant.token)
      Object.assign(grant, { claim, token })
    }
    await Promise.all(grants.map(reacquire))

    for (const operation of ['acquire', 'renew', 'release', 'withdraw'] as const) {
      const reacquiredKeys = new Set<string>()
      let isServerKilled = false
      const loops = grants.map(async (grant) => {
        try {
          while (!isServerKilled) {
            if (operation === 'renew') await store.renew([{ key: grant.key, claim: grant.claim, ttlMs: HOUR_MS }])
            if (operation === 'release') await store.release(grant)
            if (operation === 'withdraw') await store.withdraw(grant.key, grant.claim)
            await reacquire(grant)
            reacquiredKeys.add(grant.key)
          }
        } catch (error) {
          if (!(error instanceof StoreError)) throw error
        }
      })
      await waitUntil('work', () => reacquiredKeys.size > 20)

      await fixture.server.kill()
      isServerKilled = true
      await Promise.all(loops)
      await waitUntil('the pool has noticed', () => pool.totalCount === 0)
      expect(
        await captureError(store.acquire(makeAcquireRequest(uniqueName(), 'x'), { timeoutMs: 500 })),
      ).toMatchObject({ outcome: 'none' })

      await fixture.server.start()
      await waitUntil('a connection', async () =>
        store.inspect('none').then(
          () => true,
          () => false,
        ),
      )

      for (const grant of grants) {
        const record = await store.inspect(grant.key)
        expect(record?.token).toBeGreaterThanOrEqual(grant.token)
        if (operation === 'acquire' || operation === 'renew') expect(record?.state).toBe('held')
        // A later grant may have committed without a response.
        Object.assign(grant, { claim: record?.claim || grant.claim, token: record?.token })
      }
      await Promise.all(grants.map(reacquire))
    }

    await store.close()
    await pool.end()
  })

  it('a lease survives a crash: its holder can renew it, and no other client is granted the key', async () => {
    const pool = createPgPool(fixture.server.url)
    const client = createLeases({ store: postgresStore(pool) })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: 120_000, renewEveryMs: 300 })

    await fixture.server.kill()
    await fixture.server.start()

    await waitUntil('a renewal', async () => (await captureError(lease.renew())) === undefined)
    expect(lease.held).toBe(true)
    const otherStore = fixture.createStore()
    expect(await otherStore.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held', token: lease.token })

    await lease.release()
    await closeWithoutDraining(client)
    await pool.end()
  })
})

describe('terminated sessions', () => {
  const fixture = PostgresFixture.forSuite()
  const terminateSessions = (condition = 'true') =>
    fixture.server.sql(
      `select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and backend_type = 'client backend' and ${condition}`,
    )

  it('a lease survives when all sessions are terminated', async () => {
    const client = createLeases({ store: fixture.createStore(), closeStore: false })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: HOUR_MS })

    for (let i = 0; i < 3; i++) {
      await terminateSessions()
      await waitUntil('a renewal', async () => (await captureError(lease.renew())) === undefined)
      expect(await fixture.createStore().acquire(makeAcquireRequest(key, `other ${i}`))).toMatchObject({ is: 'held' })
    }

    expect(lease.held).toBe(true)
    await closeWithoutDraining(client)
  })

  it('negative control: an advisory lock ends with its session, and its holder does not notice', async () => {
    const holderPool = fixture.createPool({ max: 1, application_name: 'naive' })
    const otherPool = fixture.createPool({ max: 1 })
    const holderSession = await holderPool.connect()
    holderSession.on('error', () => {})
    await holderSession.query('select pg_advisory_lock(42)')

    await terminateSessions("application_name = 'naive'")

    // Another client gets the lock, although no call of the first holder has failed.
    const { rows } = await waitUntil('the lock', async () => {
      const result = await otherPool.query('select pg_try_advisory_lock(42) as got')
      return result.rows[0].got ? result : undefined
    })
    expect(rows).toEqual([{ got: true }])
    holderSession.release(true)
  })

  it('a call whose session is terminated mid-statement rejects with outcome unknown, and the next works', async () => {
    const store = fixture.createStore({ table: 'slow' })
    await store.install()
    // A trigger keeps the statement running. A wait for a lock would be too short: the store ends it after 250 ms.
    await fixture.server.sql(`create function sleeps() returns trigger language plpgsql as
      'begin perform pg_sleep(60); return null; end';
      create trigger sleeps before insert on slow execute function sleeps()`)

    const acquireError = captureError(store.acquire(makeAcquireRequest('k', 'a'), { timeoutMs: HOUR_MS }))
    await waitUntil('the statement', async () => (await terminateSessions("wait_event = 'PgSleep'")).length > 0)
    expect(await acquireError).toMatchObject({ outcome: 'unknown' })

    await fixture.server.sql('drop trigger sleeps on slow')
    await acquireOrThrow(store, 'k', 'a')
  })

  it('a lease is still renewed if idle_session_timeout ends its sessions between renewals', async ({ skip }) => {
    const settingRows = await fixture.server.sql("select from pg_settings where name = 'idle_session_timeout'")
    skip(settingRows.length === 0, 'new in Postgres 14')
    const pool = fixture.createPool({ options: '-c idle_session_timeout=300', idleTimeoutMillis: 0 })
    const client = createLeases({ store: fixture.createStore({}, pool), closeStore: false })
    const key = uniqueName()

    const lease = await client.acquire(key, { ttlMs: 60_000, renewEveryMs: 1_000, waitMs: 30_000 })
    const observerStore = fixture.createStore()
    await waitUntil('two renewals', async () => (await readRenewedAfterMs(observerStore, key)) > 1_500)

    expect(lease.held).toBe(true)
    expect((await observerStore.inspect(key))?.state).toBe('held')
    await closeWithoutDraining(client)
  })
})

describe('pools', () => {
  const fixture = PostgresFixture.forSuite()

  it.concurrent('a timeout on an exhausted pool has outcome none and names the pool; later calls work', async () => {
    const pool = fixture.createPool({ max: 2 })
    const store = fixture.createStore({}, pool)
    await acquireOrThrow(store, uniqueName(), 'a')

    const takenConnections = await Promise.all([pool.connect(), pool.connect()])
    const error = await captureError(store.acquire(makeAcquireRequest(uniqueName(), 'a'), { timeoutMs: 200 }))
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/pool/) })

    for (const connection of takenConnections) connection.release()
    await acquireOrThrow(store, uniqueName(), 'a')
    expect(pool.waitingCount).toBe(0)
  })

  it.concurrent('a client that waits for a lease does not occupy the only connection of its pool', async () => {
    const waiterStore = fixture.createStore({}, fixture.createPool({ max: 1 }))
    const holderStore = fixture.createStore()
    const client = createLeases({ store: waiterStore, closeStore: false })
    const key = uniqueName()
    await acquireOrThrow(holderStore, key, 'a')
    const waitingAcquire = client.acquire(key, { waitMs: 30_000 })
    await waitUntil('the queue', async () => (await holderStore.inspect(key))?.waiters.length === 1)

    await acquireOrThrow(waiterStore, uniqueName(), 'b')

    await holderStore.release(makeGrant(key, 'a'))
    await (await waitingAcquire).release()
    await closeWithoutDraining(client)
  })

  it.concurrent('if a transaction occupies the only connection, a renewal fails but the lease survives', async () => {
    const pool = fixture.createPool({ max: 1 })
    const client = createLeases({ store: fixture.createStore({}, pool), closeStore: false })
    const lease = await client.acquire(uniqueName(), { ttlMs: 60_000, callTimeoutMs: 300, waitMs: 30_000 })

    const tx = await pool.connect()
    await tx.query('begin')
    expect(await captureError(lease.renew())).toBeDefined()
    expect(lease.held).toBe(true)

    await tx.query('rollback')
    tx.release()
    await waitUntil('a renewal', async () => (await captureError(lease.renew())) === undefined)
    await closeWithoutDraining(client)
  })

  // In this test and the next, an unhandled `error` event would fail the test run.
  it.concurrent('an error of an idle connection does not crash the process if the pool has no listener', async () => {
    const { default: pg } = await import('pg')
    const pool = new pg.Pool({ connectionString: fixture.server.url, application_name: 'idle' })
    const store = postgresStore(pool)
    await acquireOrThrow(store, uniqueName(), 'a')
    await waitForIdlePool(pool)

    await fixture.server.sql("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'idle'")
    await waitUntil('the closed connections', () => pool.totalCount === 0)

    await acquireOrThrow(store, uniqueName(), 'b')
    await store.close()
    await pool.end()
  })

  it.concurrent('an error that arrives together with the end of the handshake does not crash the process', async () => {
    const proxy = fixture.closeAfterSuite(await startDyingServerProxy(fixture.server.port))
    const store = fixture.createStore({ migrate: false }, fixture.createPool({}, fixture.urlThrough(proxy)))

    for (let i = 0; i < 3; i++) {
      const error = await captureError(store.acquire(makeAcquireRequest(uniqueName(), 'a')))
      expect(error).toMatchObject({ code: 'STORE_ERROR' })
    }

    expect(proxy.countHandshakes()).toBeGreaterThan(2)
  })
})
