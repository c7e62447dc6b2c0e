// Faults of server, sessions, network and pool, with real servers: lost replies, crashes, terminated sessions, rows
// that other transactions have locked, exhausted pools. Negative controls show how simpler locks fail.

import { type AddressInfo, connect, createServer } from 'node:net'
import { beforeAll, describe, expect, it } from 'vitest'
import { LeaseLostError, StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { createLenientClock, readRenewedAfterMs } from '../../shared/sql/timing.js'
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
const shut = (client: { close(options: { drainMs: number }): Promise<void> }) =>
  client.close({ drainMs: 1 }).catch(() => {})

/** A proxy at which each connection ends right after the greeting, with the error of a server that is being killed. */
async function dyingServer(port: number) {
  const said = ['SFATAL', 'VFATAL', 'C57P01', 'Mterminating connection due to unexpected postmaster exit', '', '']
  const fields = Buffer.from(said.join('\0'))
  const head = Buffer.from([0x45, 0, 0, 0, 0]) // E, and how long it is
  head.writeInt32BE(fields.length + 4, 1)
  const ready = Buffer.from([0x5a, 0, 0, 0, 5, 0x49]) // Z: ready for a query
  let greeted = 0
  const server = createServer((socket) => {
    const behind = connect(port, '127.0.0.1')
    socket.pipe(behind)
    behind.on('data', (chunk) => {
      const at = chunk.indexOf(ready)
      if (at === -1) return socket.write(chunk)
      greeted++
      socket.end(Buffer.concat([chunk.subarray(0, at + ready.length), head, fields]))
      return behind.destroy()
    })
    for (const each of [socket, behind]) each.on('error', () => {})
    socket.on('close', () => behind.destroy())
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  return { port: (server.address() as AddressInfo).port, greeted: () => greeted, close: () => server.close() }
}

describe('a lost reply', () => {
  const bench = PostgresFixture.forSuite()

  it.concurrent.each(clientKinds)('$name: the repeated acquire, renewal or release succeeds', async (kind) => {
    const proxy = await bench.startProxy()
    const connected = kind.open(bench.urlThrough(proxy), 1)
    const clock = createSkippingClock()
    const near = postgresStore(connected.client, { listen: false, clock })
    const far = bench.createStore()
    const key = uniqueName()
    /** Runs each operation once on the connection, since postgres.js first asks for the types of a new statement. */
    const warmUp = async () => {
      const warm = uniqueName()
      await acquireOrThrow(near, warm, 'warm')
      await near.renew([{ key: warm, claim: 'warm', ttlMs: HOUR_MS }])
      await near.release(makeGrant(warm, 'warm'))
      return true
    }
    await warmUp()
    const call = { timeoutMs: HOUR_MS }

    proxy.swallowReplies()
    const lost = captureError(near.acquire(makeAcquireRequest(key, 'a'), call))
    const token = await waitUntil('the grant', async () => (await far.inspect(key))?.token)
    clock.skip(HOUR_MS)
    expect(await lost).toMatchObject({ outcome: 'unknown' })
    proxy.cut()
    proxy.heal()
    await waitUntil('a connection', () => warmUp().catch(() => false))
    expect(await acquireOrThrow(near, key, 'a')).toBe(token)

    proxy.swallowReplies()
    const renewal = captureError(near.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS }], call))
    await waitUntil('the renewal', async () => ((await far.inspect(key))?.remainingMs ?? 0) > 1.5 * HOUR_MS)
    clock.skip(HOUR_MS)
    expect(await renewal).toMatchObject({ outcome: 'unknown' })
    proxy.cut()
    proxy.heal()
    await waitUntil('a connection', () => warmUp().catch(() => false))
    expect(await near.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    proxy.swallowReplies()
    const release = captureError(near.release(makeGrant(key, 'a'), call))
    await waitUntil('the release', async () => (await far.inspect(key))?.state === 'free')
    clock.skip(HOUR_MS)
    expect(await release).toMatchObject({ outcome: 'unknown' })
    proxy.cut()
    proxy.heal()
    await waitUntil('a connection', () => warmUp().catch(() => false))
    expect(await near.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
    await near.close()
    await connected.close()
  })

  it.concurrent('negative control: a client that takes a timeout for "not acquired" leaves an orphaned lease', async () => {
    const proxy = await bench.startProxy()
    const pool = bench.createPool({}, bench.urlThrough(proxy))
    const clock = createSkippingClock()
    const near = bench.createStore({ listen: false, clock }, pool)
    const key = uniqueName()
    await acquireOrThrow(near, uniqueName(), 'warm')
    await waitForIdlePool(pool)
    proxy.swallowReplies()
    const naive = near.acquire(makeAcquireRequest(key, 'a'), { timeoutMs: HOUR_MS }).catch(() => ({ is: 'held' }))
    const far = bench.createStore()
    await waitUntil('the grant', () => far.inspect(key))
    clock.skip(HOUR_MS)
    expect((await naive).is).toBe('held')
    proxy.heal()
    expect(await far.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held', holder: 'holder of a' })
  })

  it.concurrent('a connection that hangs is replaced, and the pool can be used again', async () => {
    const proxy = await bench.startProxy()
    const pool = bench.createPool({ max: 2 }, bench.urlThrough(proxy))
    const store = bench.createStore({ listen: false }, pool)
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

  it.concurrent('when the server hangs, the lease signal aborts before the ttl is over (G5)', async () => {
    const proxy = await bench.startProxy()
    const clock = createSkippingClock()
    const client = createLeases({
      store: bench.createStore({}, bench.createPool({}, bench.urlThrough(proxy))),
      closeStore: false,
      clock,
    })
    const lease = await client.acquire(uniqueName(), { ttlMs: HOUR_MS, marginMs: 300_000, waitMs: 30_000 })
    proxy.hang()
    clock.skip(HOUR_MS - 300_000)
    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    proxy.heal()
    await shut(client)
  })
})

describe('commits to disk', () => {
  // Commits that do not wait for the disk reach it after up to 10 s.
  const bench = PostgresFixture.forSuite({ settings: ['fsync = on', 'wal_writer_delay = 10s'] })

  it('a grant and a renewal wait for the disk, a release does not, and the next grant makes the release durable', async () => {
    const pool = createPgPool(bench.server.url)
    const store = postgresStore(pool, { listen: false })
    const logAt = async (): Promise<string> => (await pool.query('select pg_current_wal_insert_lsn() as at')).rows[0].at
    const isOnDisk = async (at: string): Promise<boolean> =>
      (await pool.query('select pg_current_wal_flush_lsn() >= $1 as yes', [at])).rows[0].yes
    /** Tries again, since background processes of the server may write to the log in between. */
    const waitsForDisk = async (write: () => Promise<unknown>) => {
      for (let attempt = 0; attempt < 3; attempt++) {
        await write()
        if (await isOnDisk(await logAt())) return true
      }
      return false
    }
    const keys = [uniqueName(), uniqueName()]
    expect(await waitsForDisk(() => Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a'))))).toBe(true)
    const renewal = { key: keys[0] ?? '', claim: 'a', ttlMs: HOUR_MS }
    expect(await waitsForDisk(() => store.renew([renewal]))).toBe(true)
    for (const count of [2, 1]) {
      const some = Array.from({ length: count }, () => uniqueName())
      // A background process may flush the log at any moment. A release that waits is on disk at every attempt.
      const released = await waitUntil('a release that is not on disk', async () => {
        const claim = uniqueName('claim')
        await Promise.all(some.map((key) => acquireOrThrow(store, key, claim)))
        await Promise.all(some.map((key) => store.release(makeGrant(key, claim))))
        const at = await logAt()
        return (await isOnDisk(at)) ? undefined : at
      })
      await Promise.all(some.map((key) => acquireOrThrow(store, key, 'next')))
      expect(await isOnDisk(released)).toBe(true)
    }
    await pool.end()
  })
})

describe('a server that crashes', () => {
  const bench = PostgresFixture.forSuite({ settings: ['fsync = on'] })

  it('settles every call; grants that were answered survive, and tokens go on rising', async () => {
    const pool = createPgPool(bench.server.url, { max: 4 })
    const store = postgresStore(pool, { listen: false })
    // The last answered grant of each key.
    const grants = Array.from({ length: 40 }, () => makeGrant(uniqueName(), 'none', 0))
    async function replace(grant: Grant): Promise<void> {
      const claim = uniqueName('claim')
      const token = await acquireOrThrow(store, grant.key, claim, { replaces: grant.claim })
      expect(token).toBeGreaterThan(grant.token)
      Object.assign(grant, { claim, token })
    }
    await Promise.all(grants.map(replace))
    for (const phase of ['acquire', 'renew', 'release', 'withdraw'] as const) {
      const answered = new Set<string>()
      let killing = false
      const work = grants.map(async (grant) => {
        try {
          while (!killing) {
            if (phase === 'renew') await store.renew([{ key: grant.key, claim: grant.claim, ttlMs: HOUR_MS }])
            if (phase === 'release') await store.release(grant)
            if (phase === 'withdraw') await store.withdraw(grant.key, grant.claim)
            await replace(grant)
            answered.add(grant.key)
          }
        } catch (error) {
          if (!(error instanceof StoreError)) throw error
        }
      })
      await waitUntil('work', () => answered.size > 20)
      await bench.server.kill()
      killing = true
      await Promise.all(work)
      await waitUntil('the pool has noticed', () => pool.totalCount === 0)
      expect(
        await captureError(store.acquire(makeAcquireRequest(uniqueName(), 'x'), { timeoutMs: 500 })),
      ).toMatchObject({ outcome: 'none' })
      await bench.server.start()
      await waitUntil('a connection', async () =>
        store.inspect('none').then(
          () => true,
          () => false,
        ),
      )
      for (const grant of grants) {
        const record = await store.inspect(grant.key)
        expect(record?.token).toBeGreaterThanOrEqual(grant.token)
        if (phase === 'acquire' || phase === 'renew') expect(record?.state).toBe('held')
        // A later grant may have committed without an answer.
        Object.assign(grant, { claim: record?.claim || grant.claim, token: record?.token })
      }
      await Promise.all(grants.map(replace))
    }
    await store.close()
    await pool.end()
  })

  it('a held lease survives: its holder goes on renewing, and no other client is granted the key', async () => {
    const pool = createPgPool(bench.server.url)
    const client = createLeases({ store: postgresStore(pool) })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: 120_000, renewEveryMs: 300 })
    await bench.server.kill()
    await bench.server.start()
    await waitUntil('a renewal', async () => (await captureError(lease.renew())) === undefined)
    expect(lease.held).toBe(true)
    const other = bench.createStore()
    expect(await other.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held', token: lease.token })
    await lease.release()
    await shut(client)
    await pool.end()
  })
})

describe('terminated sessions', () => {
  const bench = PostgresFixture.forSuite()
  const endAll = (where = 'true') =>
    bench.server.sql(
      `select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and backend_type = 'client backend' and ${where}`,
    )

  it('a lease survives when all sessions are terminated', async () => {
    const client = createLeases({ store: bench.createStore(), closeStore: false })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: HOUR_MS })
    for (let i = 0; i < 3; i++) {
      await endAll()
      await waitUntil('a renewal', async () => (await captureError(lease.renew())) === undefined)
      expect(await bench.createStore().acquire(makeAcquireRequest(key, `other ${i}`))).toMatchObject({ is: 'held' })
    }
    expect(lease.held).toBe(true)
    await shut(client)
  })

  it('negative control: an advisory lock ends with its session, and its holder does not notice', async () => {
    const [naive, other] = [bench.createPool({ max: 1, application_name: 'naive' }), bench.createPool({ max: 1 })]
    const session = await naive.connect()
    session.on('error', () => {})
    await session.query('select pg_advisory_lock(42)')
    await endAll("application_name = 'naive'")
    const { rows } = await waitUntil('the lock', async () => {
      const answer = await other.query('select pg_try_advisory_lock(42) as got')
      return answer.rows[0].got ? answer : undefined
    })
    expect(rows).toEqual([{ got: true }]) // while no call of the first holder has failed
    session.release(true)
  })

  it('during a statement: the call rejects with outcome unknown, and the process goes on', async () => {
    const store = bench.createStore({ table: 'slow' })
    await store.install()
    // A wait for a lock would be too short: the store ends it after 250 ms.
    await bench.server.sql(`create function sleeps() returns trigger language plpgsql as
      'begin perform pg_sleep(60); return null; end';
      create trigger sleeps before insert on slow execute function sleeps()`)
    const asked = captureError(store.acquire(makeAcquireRequest('k', 'a'), { timeoutMs: HOUR_MS }))
    await waitUntil('the statement', async () => (await endAll("wait_event = 'PgSleep'")).length > 0)
    expect(await asked).toMatchObject({ outcome: 'unknown' })
    await bench.server.sql('drop trigger sleeps on slow')
    await acquireOrThrow(store, 'k', 'a')
  })

  it('by idle_session_timeout: the lease is renewed all the same', async ({ skip }) => {
    const known = await bench.server.sql("select from pg_settings where name = 'idle_session_timeout'")
    skip(known.length === 0, 'new in Postgres 14')
    const pool = bench.createPool({ options: '-c idle_session_timeout=300', idleTimeoutMillis: 0 })
    const client = createLeases({ store: bench.createStore({}, pool), closeStore: false })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: 60_000, renewEveryMs: 1_000, waitMs: 30_000 })
    const store = bench.createStore()
    await waitUntil('two renewals', async () => (await readRenewedAfterMs(store, key)) > 1_500)
    expect(lease.held).toBe(true)
    expect((await store.inspect(key))?.state).toBe('held')
    await shut(client)
  })
})

describe('rows that another transaction has locked', () => {
  const bench = PostgresFixture.forSuite()
  // A store that loses the race to install pauses for a second, which the lenient clock would stretch to eleven.
  beforeAll(() => bench.createStore().install())

  /** Opens a transaction that keeps the row of a key locked. */
  async function lockRow(key: string, text = 'select from holdfast_lease where key = $1 for update') {
    const pool = bench.createPool({ max: 1 })
    await pool.query('begin')
    await pool.query(text, [key])
    return { end: (how = 'rollback') => pool.query(how) }
  }

  it.concurrent('a long transaction on one row costs a process no other lease', async () => {
    const clock = createSkippingClock()
    const client = createLeases({ store: bench.createStore(), closeStore: false, clock })
    const keys = Array.from({ length: 50 }, () => uniqueName())
    const times = { ttlMs: 600_000, renewEveryMs: 100_000, waitMs: 30_000 }
    const leases = await Promise.all(keys.map((key) => client.acquire(key, times)))
    const lock = await lockRow(keys[7] ?? '')
    for (let step = 0; step < 3; step++) {
      clock.skip(250_000)
      await waitUntil('the other renewals', () =>
        leases.every(({ remainingMs }, i) => i === 7 || remainingMs > 450_000),
      )
    }
    expect(leases.map(({ held }) => held)).toEqual(leases.map((_, i) => i !== 7))
    expect(leases[7]?.signal.reason).toBeInstanceOf(LeaseLostError)
    await lock.end()
    await shut(client)
  })

  it.concurrent.each([
    ['changes', 'update holdfast_lease set holder = holder where key = $1'],
    ['deletes', 'delete from holdfast_lease where key = $1'],
    ['inserts', 'insert into holdfast_lease (key, token) values ($1, 0)'],
  ])(
    'a transaction that %s a row: the acquire of that key rejects, and others in its batch are granted',
    async (what, text) => {
      const store = bench.createStore({ clock: createLenientClock() })
      const [key, ...others] = Array.from({ length: 8 }, () => uniqueName()) as [string, ...string[]]
      if (what !== 'inserts') await acquireOrThrow(store, key, 'a', { ttlMs: 1 })
      await Promise.all(others.slice(0, 3).map((other) => acquireOrThrow(store, other, 'a', { ttlMs: 1 })))
      const isOver = async (one: string) => (await store.inspect(one))?.state !== 'held'
      for (const one of [key, ...others]) await waitUntil('the expiry', () => isOver(one))
      const lock = await lockRow(key, text)
      const call = { timeoutMs: 3_000 }
      const alone = store.acquire(makeAcquireRequest(key, 'b'), call)
      expect(await captureError(alone)).toMatchObject({ outcome: 'none', message: expect.stringMatching(/pg_locks/) })
      const [refused, ...answers] = await Promise.allSettled(
        [key, ...others].map((one) => store.acquire(makeAcquireRequest(one, 'c'), call)),
      )
      expect(refused).toMatchObject({ status: 'rejected', reason: { outcome: 'none' } })
      for (const answer of answers) expect(answer).toMatchObject({ status: 'fulfilled', value: { is: 'granted' } })
      // An existing row is skipped at once, without the 50 ms that the server waits for the lock of a single key.
      const atOnce = async () => {
        const askedMs = performance.now()
        const [locked, other] = [key, uniqueName()].map((one) =>
          store.acquire(makeAcquireRequest(one, 'd'), { timeoutMs: 300 }),
        )
        const refusal = captureError(locked as Promise<unknown>)
        const failure = await captureError(other as Promise<unknown>)
        const tookMs = performance.now() - askedMs
        return (await refusal) !== undefined && failure === undefined && tookMs < 50
      }
      if (what !== 'inserts') await waitUntil('a grant at once', atOnce)
      await lock.end()
      await acquireOrThrow(store, key, 'e')
    },
  )

  it.concurrent('a release does not wait for another one in its batch whose row is locked', async () => {
    const store = bench.createStore()
    const [locked, other] = [uniqueName(), uniqueName()]
    await acquireOrThrow(store, locked, 'a')
    const lock = await lockRow(locked)
    const atOnce = async () => {
      const claim = uniqueName('claim')
      await acquireOrThrow(store, other, claim)
      const askedMs = performance.now()
      const inVain = captureError(store.release(makeGrant(locked, 'a'), { timeoutMs: 300 }))
      await store.release(makeGrant(other, claim))
      const tookMs = performance.now() - askedMs
      return (await inVain) !== undefined && tookMs < 50 // the server's wait for the lock of a single key
    }
    await waitUntil('a release at once', atOnce)
    await lock.end()
  })

  it.concurrent.each([1, 3])(
    'a release in a batch of %i reserves the key for a waiter that joins the queue at the same time',
    async (n) => {
      const store = bench.createStore()
      const keys = Array.from({ length: n }, () => uniqueName())
      const key = keys[0] ?? ''
      for (const one of keys) await acquireOrThrow(store, one, 'a')
      const ops = { k: [key], c: ['b'], h: ['holder of b'], t: [HOUR_MS], p: [HOUR_MS] }
      const joining = await lockRow(JSON.stringify(ops), "select holdfast_lease_v2_acquire($1, '1000')")
      const released = Promise.all(keys.map((one) => store.release(makeGrant(one, 'a'))))
      await joining.end('commit')
      expect(await released).toEqual(keys.map(() => ({ is: 'released' })))
      const reserved = 'select reserved_us > 0 as reserved from holdfast_lease where key = $1'
      expect((await bench.createPool().query(reserved, [key])).rows).toEqual([{ reserved: true }])
    },
  )

  it.concurrent('negative control: an UPDATE of all rows that waits for locks renews none of them', async () => {
    const store = bench.createStore()
    const keys = Array.from({ length: 5 }, () => uniqueName())
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    const lock = await lockRow(keys[2] ?? '')
    const naive = bench.createPool({ options: '-c lock_timeout=300' })
    const error = await captureError(
      naive.query('update holdfast_lease set expires_us = expires_us + 1 where key = any($1)', [keys]),
    )
    expect(error).toMatchObject({ code: '55P03' })
    await lock.end()
  })

  it.concurrent('with one connection, other keys are acquired, renewed and released while a row is locked', async () => {
    const store = bench.createStore({}, bench.createPool({ max: 1 }))
    const [locked, ...others] = Array.from({ length: 6 }, () => uniqueName()) as [string, ...string[]]
    await acquireOrThrow(store, locked, 'a', { ttlMs: 1 })
    const lock = await lockRow(locked)
    const waiting = store.acquire(makeAcquireRequest(locked, 'b'), { timeoutMs: 20_000 })
    for (let i = 0; i < 3; i++) {
      await Promise.all(others.map((key) => acquireOrThrow(store, key, `claim ${i}`)))
      await store.renew(others.map((key) => ({ key, claim: `claim ${i}`, ttlMs: HOUR_MS })))
      await Promise.all(others.map((key) => store.release(makeGrant(key, `claim ${i}`))))
    }
    await lock.end()
    expect(await waiting).toMatchObject({ is: 'granted' })
  })

  it.concurrent('a lease granted after a wait for the lock has its whole ttl; one that expired during the wait is not renewed', async () => {
    const store = bench.createStore()
    const [key, dying] = [uniqueName(), uniqueName()]
    await acquireOrThrow(store, key, 'a', { ttlMs: 1 })
    await acquireOrThrow(store, dying, 'a', { ttlMs: 1_000 })
    const locks = [await lockRow(key), await lockRow(dying)]
    const acquired = store.acquire(makeAcquireRequest(key, 'b', { ttlMs: 3_000 }), { timeoutMs: 20_000 })
    const renewed = store.renew([{ key: dying, claim: 'a', ttlMs: HOUR_MS }], { timeoutMs: 20_000 })
    await realSleep(2_000)
    const [unlocked] = await bench.server.sql('select (extract(epoch from clock_timestamp()) * 1000000)::bigint as us')
    for (const one of locks) await one.end()
    expect(await acquired).toMatchObject({ is: 'granted' })
    const [lease] = await bench.server.sql('select expires_us from holdfast_lease where key = $1', [key])
    expect(Number(lease?.expires_us) - Number(unlocked?.us)).toBeGreaterThanOrEqual(3_000_000)
    expect(await renewed).toEqual([{ is: 'lost', reason: 'expired' }])
  })

  it.concurrent('negative control: now() is the time before the wait, so a lock that uses it is granted expired', async () => {
    const pool = bench.createPool({ max: 2 })
    await pool.query('create table naive_wait (key text primary key, expires timestamptz)')
    await pool.query("insert into naive_wait values ('k', now())")
    const lock = bench.createPool({ max: 1 })
    await lock.query('begin')
    await lock.query('select from naive_wait for update')
    const naive = pool.query("update naive_wait set expires = now() + interval '1 s' returning expires")
    const waiting = "select from pg_stat_activity where query like 'update naive_wait%' and wait_event_type = 'Lock'"
    await waitUntil('the wait', async () => (await bench.server.sql(waiting)).length > 0)
    await realSleep(1_100)
    await lock.query('rollback')
    await naive
    expect((await pool.query('select expires > clock_timestamp() as live from naive_wait')).rows).toEqual([
      { live: false },
    ])
  })

  it.concurrent('the timeout of a call counts from its start, not from when the row was found locked', async () => {
    const pool = bench.createPool({ max: 1 })
    const clock = createLenientClock()
    const store = bench.createStore({ listen: false, clock }, pool)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    const lock = await lockRow(key)
    const busy = await pool.connect()
    const refused = captureError(store.release(makeGrant(key, 'a'), { timeoutMs: HOUR_MS }))
    await waitUntil('the wait for a connection', () => pool.waitingCount > 0)
    clock.skip(HOUR_MS - 500)
    busy.release()
    // A timeout that starts anew would keep this test waiting for an hour.
    expect(await refused).toMatchObject({ outcome: 'none', message: expect.stringMatching(/pg_locks/) })
    await lock.end()
  })

  it.concurrent('every operation rejects in time with outcome none, and the error names pg_locks', async () => {
    const store = bench.createStore({ clock: createLenientClock() })
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    const lock = await lockRow(key)
    const call = { timeoutMs: 3_000 }
    const errors = await Promise.all(
      [
        store.acquire(makeAcquireRequest(key, 'b'), call),
        store.release(makeGrant(key, 'a'), call),
        store.withdraw(key, 'b', call),
        store.renew([{ key, claim: 'a', ttlMs: 1 }], call),
        store.revoke(key, {}, call),
      ].map(captureError),
    )
    for (const error of errors)
      expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/pg_locks/) })
    await lock.end()
    expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
  })
})

describe('pools', () => {
  const bench = PostgresFixture.forSuite()

  it.concurrent('without a free connection a call rejects in time with outcome none and names the pool; later calls work', async () => {
    const pool = bench.createPool({ max: 2 })
    const store = bench.createStore({}, pool)
    await acquireOrThrow(store, uniqueName(), 'a')
    const taken = await Promise.all([pool.connect(), pool.connect()])
    expect(await captureError(store.acquire(makeAcquireRequest(uniqueName(), 'a'), { timeoutMs: 200 }))).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/pool/),
    })
    for (const connection of taken) connection.release()
    await acquireOrThrow(store, uniqueName(), 'a')
    expect(pool.waitingCount).toBe(0)
  })

  it.concurrent('with one connection a waiting client leaves it to others', async () => {
    const [near, far] = [bench.createStore({}, bench.createPool({ max: 1 })), bench.createStore()]
    const client = createLeases({ store: near, closeStore: false })
    const key = uniqueName()
    await acquireOrThrow(far, key, 'a')
    const second = client.acquire(key, { waitMs: 30_000 })
    await waitUntil('the queue', async () => (await far.inspect(key))?.waiters.length === 1)
    await acquireOrThrow(near, uniqueName(), 'b')
    await far.release(makeGrant(key, 'a'))
    await (await second).release()
    await shut(client)
  })

  it.concurrent('with one connection, in use by a long transaction, a renewal fails and the lease survives', async () => {
    const pool = bench.createPool({ max: 1 })
    const client = createLeases({ store: bench.createStore({}, pool), closeStore: false })
    const lease = await client.acquire(uniqueName(), { ttlMs: 60_000, callTimeoutMs: 300, waitMs: 30_000 })
    const tx = await pool.connect()
    await tx.query('begin')
    expect(await captureError(lease.renew())).toBeDefined()
    expect(lease.held).toBe(true)
    await tx.query('rollback')
    tx.release()
    await waitUntil('a renewal', async () => (await captureError(lease.renew())) === undefined)
    await shut(client)
  })

  it.concurrent('an error of an idle connection does not end the process when the pool has no error listener', async () => {
    const { default: pg } = await import('pg')
    const pool = new pg.Pool({ connectionString: bench.server.url, application_name: 'idle' })
    const store = postgresStore(pool)
    await acquireOrThrow(store, uniqueName(), 'a')
    await waitForIdlePool(pool)
    await bench.server.sql("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'idle'")
    await waitUntil('its end', () => pool.totalCount === 0)
    await acquireOrThrow(store, uniqueName(), 'b')
    await store.close()
    await pool.end()
  })

  it.concurrent('an error that arrives right behind the greeting does not end the process', async () => {
    const dying = bench.closeAfterSuite(await dyingServer(bench.server.port))
    const store = bench.createStore({ migrate: false }, bench.createPool({}, bench.urlThrough(dying)))
    for (let i = 0; i < 3; i++)
      expect(await captureError(store.acquire(makeAcquireRequest(uniqueName(), 'a')))).toMatchObject({
        code: 'STORE_ERROR',
      })
    expect(dying.greeted()).toBeGreaterThan(2)
  })
})
