// The connection that listens for wake-ups: terminated by the server, without an answer, and shared by several stores.
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { describe, expect, it, vi } from 'vitest'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

/** A proxy that can stop answering: it still accepts connections then. */
async function mutableProxy(port: number) {
  let mute = false
  let unanswered = 0
  const open = new Set<Socket>()
  const server = createServer((socket) => {
    open.add(socket.on('error', () => {}))
    socket.on('close', () => open.delete(socket))
    if (mute) return unanswered++
    const behind = connect(port, '127.0.0.1').on('error', () => {})
    return socket.pipe(behind).pipe(socket)
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const cut = () => {
    for (const socket of open) socket.destroy()
  }
  return {
    port: (server.address() as AddressInfo).port,
    unanswered: () => unanswered,
    /** Cuts open connections, and leaves new ones without an answer. */
    silence() {
      mute = true
      cut()
    },
    speak() {
      mute = false
    },
    close() {
      server.close()
      cut()
    },
  }
}

describe('the connection that listens', () => {
  const bench = PostgresFixture.forSuite()
  const endAll = (where: string) =>
    bench.server.sql(
      `select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and ${where}`,
    )

  it('when it is terminated while a client waits, a release still wakes the client', async () => {
    const [near, far] = [bench.createStore({}, bench.createPool({ application_name: 'near' })), bench.createStore()]
    const key = uniqueName()
    const token = await acquireOrThrow(far, key, 'a')
    // No client is involved, so nothing polls: only a notification can end the wait.
    const left = new AbortController()
    const watch = near.watch?.(key, { claim: 'b', signal: left.signal })[Symbol.asyncIterator]()
    await watch?.next() // it is listening
    const listensAgain = watch?.next()
    await endAll("application_name = 'near' and query ilike 'listen%'")
    await listensAgain
    let isWoken = false
    void watch?.next().then(({ done }) => (isWoken = !done))
    expect(await near.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 600_000 } }))).toMatchObject({
      is: 'held',
    })
    expect(isWoken).toBe(false)
    await far.release(makeGrant(key, 'a', token))
    await waitUntil('the wake-up', () => isWoken)
    left.abort()
  })

  it('stores on one pool share one connection, and keep it until the last store is closed', async () => {
    const pool = bench.createPool({ application_name: 'shared' })
    const stores = ['one_lease', 'other_lease'].map((table) => bench.createStore({ table }, pool))
    const listening = async () =>
      (
        await bench.server.sql(
          "select pid from pg_stat_activity where application_name = 'shared' and query ilike 'listen%'",
        )
      ).length
    const waiters = await Promise.all(
      stores.map(async (store) => {
        const key = uniqueName()
        const token = await acquireOrThrow(store, key, 'a')
        const left = new AbortController()
        const watch = store.watch?.(key, { claim: 'b', signal: left.signal })[Symbol.asyncIterator]()
        await watch?.next() // it is listening
        return { store, watch, left, release: () => store.release(makeGrant(key, 'a', token)) }
      }),
    )
    expect(await listening()).toBe(1)
    const again = waiters.map(({ watch }) => watch?.next())
    await endAll("application_name = 'shared' and query ilike 'listen%'")
    expect(await Promise.all(again)).toMatchObject([{ done: false }, { done: false }])
    await waitUntil('the old backend has exited', async () => (await listening()) === 1)

    const [one, other] = waiters
    await one?.store.close()
    const wakeUp = other?.watch?.next()
    await other?.release()
    expect(await wakeUp).toMatchObject({ done: false })
    await other?.store.close()
    await waitUntil('the end of the connection', async () => (await listening()) === 0)
  })

  it('copies of the library that a development server has loaded share one connection', async () => {
    const pool = bench.createPool({ application_name: 'reloaded' })
    for (let copy = 0; copy < 4; copy++) {
      vi.resetModules()
      const { postgresStore: storeOf } = await import('../../../../src/stores/postgres/index.js')
      const left = new AbortController()
      const watch = storeOf(pool).watch?.(uniqueName(), { claim: 'b', signal: left.signal })[Symbol.asyncIterator]()
      await watch?.next() // it is listening
    }
    const listening = "application_name = 'reloaded' and query ilike 'listen%'"
    expect(await bench.server.sql(`select pid from pg_stat_activity where ${listening}`)).toHaveLength(1)
  })

  it('a LISTEN that is never answered is abandoned, and the next connection receives wake-ups', async () => {
    const address = bench.closeAfterSuite(await mutableProxy(bench.server.port))
    const store = bench.createStore({ listen: bench.createPool({}, bench.urlThrough(address)) })
    const left = new AbortController()
    const watch = store.watch?.(uniqueName(), { claim: 'a', signal: left.signal })[Symbol.asyncIterator]()
    await watch?.next() // it is listening
    const again = watch?.next()
    address.silence()
    await waitUntil('a connection that is not answered', () => address.unanswered() > 0)
    address.speak()
    expect(await again).toMatchObject({ done: false })
    left.abort()
  })

  it('taken from a pool without a Client class, it is returned after it was lost', async () => {
    const pool = bench.createPool({ application_name: 'plain', max: 3 })
    const store = postgresStore({ connect: () => pool.connect(), query: (text, values) => pool.query(text, values) })
    const left = new AbortController()
    const watch = store.watch?.(uniqueName(), { claim: 'b', signal: left.signal })[Symbol.asyncIterator]()
    await watch?.next() // it is listening
    const again = watch?.next()
    await endAll("application_name = 'plain' and query ilike 'listen%'")
    expect(await again).toMatchObject({ done: false })
    await store.close()
    await waitUntil('its connections are back', () => pool.idleCount === pool.totalCount)
  })

  it('when such a pool provides it after the store was closed, it is returned', async () => {
    const pool = bench.createPool({ max: 1 })
    const busy = await pool.connect()
    const store = bench.createStore({
      listen: { connect: () => pool.connect(), query: (text: string, values?: unknown[]) => pool.query(text, values) },
    })
    store.watch?.(uniqueName(), { claim: 'b', signal: new AbortController().signal })
    await waitUntil('the request for a connection', () => pool.waitingCount > 0)
    await store.close()
    busy.release()
    await waitUntil('its connection is back', () => pool.waitingCount === 0 && pool.idleCount === pool.totalCount)
  })

  it('when it receives nothing, it is returned to such a pool once, and waiting clients get an error', async () => {
    const url = new URL(bench.server.url)
    url.pathname = '/template1' // notifications stay within a database
    const elsewhere = bench.createPool({ max: 3 }, String(url))
    const listen = {
      connect: () => elsewhere.connect(),
      query: (text: string, values?: unknown[]) => elsewhere.query(text, values),
    }
    const store = bench.createStore({ listen })
    const left = new AbortController()
    const watch = store.watch?.(uniqueName(), { claim: 'b', signal: left.signal })[Symbol.asyncIterator]()
    await watch?.next()
    await expect(watch?.next()).rejects.toThrow(/receives no notifications/)
    await store.close()
    await waitUntil('its connections are back', () => elsewhere.idleCount === elsewhere.totalCount)
  })
})
