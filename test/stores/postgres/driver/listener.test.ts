// The connection on which stores on a pg pool LISTEN for wake-ups: how they share it, replace it and give it back.
// A watch yields a wake-up whenever it starts to listen, so its first `next()` waits for the connection, and a pending
// `next()` resolves after a reconnect.
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { describe, expect, it, vi } from 'vitest'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

/** A proxy that can stop responding, while it still accepts connections. */
async function startStallingProxy(port: number) {
  let isResponding = true
  let unansweredCount = 0
  const openSockets = new Set<Socket>()
  const server = createServer((socket) => {
    openSockets.add(socket.on('error', () => {}))
    socket.on('close', () => openSockets.delete(socket))
    if (!isResponding) return unansweredCount++
    const upstream = connect(port, '127.0.0.1').on('error', () => {})
    return socket.pipe(upstream).pipe(socket)
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))

  const destroySockets = () => {
    for (const socket of openSockets) socket.destroy()
  }
  return {
    port: (server.address() as AddressInfo).port,
    countUnanswered: () => unansweredCount,
    /** Closes the open connections, and leaves new ones without a response. */
    stopResponding() {
      isResponding = false
      destroySockets()
    },
    /** Affects only new connections. */
    resumeResponding() {
      isResponding = true
    },
    close() {
      server.close()
      destroySockets()
    },
  }
}

describe('the LISTEN connection', () => {
  const fixture = PostgresFixture.forSuite()
  const terminateBackends = (where: string) =>
    fixture.server.sql(
      `select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and ${where}`,
    )

  it('a release still wakes a waiting client after the server has terminated its LISTEN connection', async () => {
    const waiterStore = fixture.createStore({}, fixture.createPool({ application_name: 'waiter' }))
    const holderStore = fixture.createStore()
    const key = uniqueName()
    const token = await acquireOrThrow(holderStore, key, 'a')
    // The test uses the store directly, so nothing polls: only a notification can end the wait.
    const stopWatching = new AbortController()
    const watch = waiterStore.watch?.(key, { claim: 'b', signal: stopWatching.signal })[Symbol.asyncIterator]()
    await watch?.next()

    const reconnected = watch?.next()
    await terminateBackends("application_name = 'waiter' and query ilike 'listen%'")
    await reconnected

    let isWoken = false
    void watch?.next().then(({ done }) => (isWoken = !done))
    expect(await waiterStore.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 600_000 } }))).toMatchObject({
      is: 'held',
    })
    expect(isWoken).toBe(false)

    await holderStore.release(makeGrant(key, 'a', token))
    await waitUntil('the wake-up', () => isWoken)
    stopWatching.abort()
  })

  it('stores on one pool share one LISTEN connection, and keep it until the last store is closed', async () => {
    const pool = fixture.createPool({ application_name: 'shared' })
    const stores = ['one_lease', 'other_lease'].map((table) => fixture.createStore({ table }, pool))
    const isListenerSql = "application_name = 'shared' and query ilike 'listen%'"
    const countListeners = async () =>
      (await fixture.server.sql(`select pid from pg_stat_activity where ${isListenerSql}`)).length
    const waiters = await Promise.all(
      stores.map(async (store) => {
        const key = uniqueName()
        const token = await acquireOrThrow(store, key, 'a')
        const watch = store.watch?.(key, { claim: 'b', signal: new AbortController().signal })[Symbol.asyncIterator]()
        await watch?.next()
        return { store, watch, release: () => store.release(makeGrant(key, 'a', token)) }
      }),
    )
    expect(await countListeners()).toBe(1)

    // The stores also share the replacement of a lost connection.
    const reconnections = waiters.map(({ watch }) => watch?.next())
    await terminateBackends(isListenerSql)
    expect(await Promise.all(reconnections)).toMatchObject([{ done: false }, { done: false }])
    await waitUntil('the old backend has exited', async () => (await countListeners()) === 1)

    const [first, last] = waiters
    await first?.store.close()
    const wakeUp = last?.watch?.next()
    await last?.release()
    expect(await wakeUp).toMatchObject({ done: false })

    await last?.store.close()
    await waitUntil('the end of the connection', async () => (await countListeners()) === 0)
  })

  it('copies of the library that a development server has reloaded share one LISTEN connection', async () => {
    const pool = fixture.createPool({ application_name: 'reloaded' })

    for (let copy = 0; copy < 4; copy++) {
      vi.resetModules()
      const { postgresStore: reloadedPostgresStore } = await import('../../../../src/stores/postgres/index.js')
      const { signal } = new AbortController()
      const watch = reloadedPostgresStore(pool).watch?.(uniqueName(), { claim: 'b', signal })[Symbol.asyncIterator]()
      await watch?.next()
    }

    const isListenerSql = "application_name = 'reloaded' and query ilike 'listen%'"
    expect(await fixture.server.sql(`select pid from pg_stat_activity where ${isListenerSql}`)).toHaveLength(1)
  })

  it('a LISTEN connection that never gets a response is abandoned, and the watch resumes on the next', async () => {
    const proxy = fixture.closeAfterSuite(await startStallingProxy(fixture.server.port))
    const store = fixture.createStore({ listen: fixture.createPool({}, fixture.urlThrough(proxy)) })
    const stopWatching = new AbortController()
    const watch = store.watch?.(uniqueName(), { claim: 'a', signal: stopWatching.signal })[Symbol.asyncIterator]()
    await watch?.next()

    const reconnected = watch?.next()
    proxy.stopResponding()
    await waitUntil('a connection that is not answered', () => proxy.countUnanswered() > 0)
    proxy.resumeResponding()

    expect(await reconnected).toMatchObject({ done: false })
    stopWatching.abort()
  })

  // The remaining tests wrap their pool. A wrapper has no `Client` class with which the store could open its own
  // connection, so the store borrows one from the pool.

  it('a borrowed LISTEN connection is returned to the pool after it was lost', async () => {
    const pool = fixture.createPool({ application_name: 'plain', max: 3 })
    const store = postgresStore({ connect: () => pool.connect(), query: (text, values) => pool.query(text, values) })
    const { signal } = new AbortController()
    const watch = store.watch?.(uniqueName(), { claim: 'b', signal })[Symbol.asyncIterator]()
    await watch?.next()

    const reconnected = watch?.next()
    await terminateBackends("application_name = 'plain' and query ilike 'listen%'")
    expect(await reconnected).toMatchObject({ done: false })

    await store.close()
    await waitUntil('its connections are back', () => pool.idleCount === pool.totalCount)
  })

  it('a LISTEN connection that the pool lends only after the store was closed is returned', async () => {
    const pool = fixture.createPool({ max: 1 })
    const onlyConnection = await pool.connect()
    const store = fixture.createStore({
      listen: { connect: () => pool.connect(), query: (text: string, values?: unknown[]) => pool.query(text, values) },
    })
    store.watch?.(uniqueName(), { claim: 'b', signal: new AbortController().signal })
    await waitUntil('the request for a connection', () => pool.waitingCount > 0)

    await store.close()
    onlyConnection.release()

    await waitUntil('its connection is back', () => pool.waitingCount === 0 && pool.idleCount === pool.totalCount)
  })

  it('a borrowed LISTEN connection that gets no notifications is returned once, and the watch rejects', async () => {
    const url = new URL(fixture.server.url)
    url.pathname = '/template1' // notifications stay within a database
    const otherDatabasePool = fixture.createPool({ max: 3 }, String(url))
    const listen = {
      connect: () => otherDatabasePool.connect(),
      query: (text: string, values?: unknown[]) => otherDatabasePool.query(text, values),
    }
    const store = fixture.createStore({ listen })
    const { signal } = new AbortController()
    const watch = store.watch?.(uniqueName(), { claim: 'b', signal })[Symbol.asyncIterator]()
    await watch?.next()

    await expect(watch?.next()).rejects.toThrow(/receives no notifications/)

    // pg throws if a connection is returned twice.
    await store.close()
    await waitUntil('its connections are back', () => otherDatabasePool.idleCount === otherDatabasePool.totalCount)
  })
})
