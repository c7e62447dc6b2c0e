// Faults of server, sessions, network and pool, with real servers: crashes, killed sessions, rows that other
// transactions have locked, exhausted pools, lost replies, a clock that is changed, binary log formats.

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
const asInstalled = MysqlFixture.forSuite()
const otherwise = MysqlFixture.forSuite({
  args: ['--sysdate-is-now', '--default-time-zone=+05:30', '--transaction-isolation=SERIALIZABLE'],
})

/** Clients that hold one lease in turn, and write its token into two tables: one with a fence, one without. */
class Writers {
  readonly #pools: Pool[]
  readonly #leases: Leases[]
  readonly #key: string
  readonly problems: unknown[] = []
  written = 0
  #stop = false
  #work: Promise<unknown> = Promise.resolve()

  constructor(bench: MysqlFixture, key: string, count: number) {
    this.#key = key
    this.#pools = Array.from({ length: count }, () => bench.createPool({ connectionLimit: 3 }))
    // Without a fence, the order holds only if no holder stalls for a whole ttl.
    this.#leases = this.#pools.map((pool) => createLeases({ store: mysqlStore(pool), ttlMs: HOUR_MS }))
  }

  static async install(pool: Pool): Promise<void> {
    await fence.install(pool)
    await pool.query('CREATE TABLE fenced_log (place INT AUTO_INCREMENT PRIMARY KEY, token BIGINT)')
    await pool.query('CREATE TABLE plain_log (place INT AUTO_INCREMENT PRIMARY KEY, token BIGINT)')
  }

  start(): void {
    this.#work = Promise.all(this.#leases.map((leases, n) => this.#one(leases, this.#pools[n])))
  }

  async #one(leases: Leases, pool: Pool | undefined): Promise<void> {
    while (!this.#stop) {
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
            this.written++
          } finally {
            tx.destroy()
          }
        })
      } catch (error) {
        this.problems.push(error)
        await realSleep(20)
      }
    }
  }

  async stop(): Promise<void> {
    this.#stop = true
    await this.#work
    await Promise.all(this.#leases.map((leases) => leases.close()))
  }
}

/** Whether the tokens of a table were written in rising order. */
async function rises(pool: Pool, table: string): Promise<boolean> {
  const [rows] = await pool.query<RowDataPacket[]>(`SELECT token FROM ${table} ORDER BY place`)
  expect(rows.length).toBeGreaterThan(10)
  return rows.every((row, n) => n === 0 || row.token >= rows[n - 1]?.token)
}

describe('a server that crashes', () => {
  const bench = MysqlFixture.forSuite()

  it('loses no lease, release or withdrawal that it has confirmed, and tokens go on rising', async () => {
    const key = uniqueName()
    const store = bench.createStore({}, bench.createPool())
    const tokens: number[] = []
    const restart = async () => {
      await bench.server.kill()
      await bench.server.start()
    }
    // held
    tokens.push(await acquireOrThrow(store, key, 'a', { ttlMs: 120_000 }))
    await restart()
    expect(await settled(() => store.acquire(makeAcquireRequest(key, 'b')))).toMatchObject({
      because: 'held',
      token: tokens[0],
    })
    // renewed
    expect((await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]))[0]?.is).toBe('renewed')
    await restart()
    expect((await settled(() => store.inspect(key)))?.remainingMs).toBeGreaterThan(120_000)
    // released
    await store.release(makeGrant(key, 'a'))
    await restart()
    expect(await settled(() => store.release(makeGrant(key, 'a')))).toEqual({ is: 'released' })
    expect(await store.acquire(makeAcquireRequest(key, 'a'))).toMatchObject({ because: 'ended' })
    // withdrawn
    await store.withdraw(key, 'c')
    await restart()
    expect(await settled(() => store.acquire(makeAcquireRequest(key, 'c')))).toMatchObject({ because: 'ended' })
    // many concurrent acquires: those that were answered are held afterwards
    const keys = Array.from({ length: 60 }, () => uniqueName())
    const answers = keys.map((name) => store.acquire(makeAcquireRequest(name, 'd')))
    await Promise.race(answers)
    await bench.server.kill()
    const outcomes = await Promise.allSettled(answers)
    await bench.server.start()
    for (const [n, outcome] of outcomes.entries()) {
      if (outcome.status === 'rejected') {
        expect(outcome.reason).toBeInstanceOf(StoreError)
        continue
      }
      const record = await settled(() => store.inspect(keys[n] ?? ''))
      expect(record).toMatchObject({
        state: 'held',
        claim: 'd',
        ...(outcome.value.is === 'granted' && { token: outcome.value.token }),
      })
    }
    tokens.push(await acquireOrThrow(store, key, 'e'))
    expect(tokens[1]).toBeGreaterThan(tokens[0] ?? 0)
  })

  it('while clients are working, like killed sessions: tokens are written in rising order, with a fence and without', async () => {
    const key = uniqueName()
    await Writers.install(bench.createPool())
    const writers = new Writers(bench, key, 4)
    writers.start()
    let ended = 0
    for (let round = 1; round <= 3; round++) {
      const before = writers.written
      await waitUntil('some writes', () => writers.written >= before + 8)
      if (round === 2) {
        await bench.server.kill()
        await bench.server.start()
      } else ended += await killSessions(bench.createPool({ connectionLimit: 1 }))
    }
    const before = writers.written
    await waitUntil('they recover', () => writers.written >= before + 8)
    await writers.stop()
    expect(ended).toBeGreaterThan(4) // most of them during a statement
    expect(await rises(bench.createPool(), 'fenced_log')).toBe(true)
    expect(await rises(bench.createPool(), 'plain_log')).toBe(true)
  })
})

describe('rows that another transaction has locked', () => {
  const servers = { 'as installed': asInstalled, '--sysdate-is-now, another time zone': otherwise }
  for (const [name, bench] of Object.entries(servers)) {
    it(`beyond the expiry: the next lease has its whole ttl, and the old one is not renewed (${name})`, async () => {
      const store = bench.createStore()
      const [key, other] = [uniqueName(), uniqueName()]
      const first = await acquireOrThrow(store, key, 'a', { ttlMs: 700 })
      await acquireOrThrow(store, other, 'a')
      const lock = await lockRow(bench.createPool(), key)
      const renewal = store.renew([{ key, claim: 'a', ttlMs: 60_000 }], { timeoutMs: 30_000 })
      const next = store.acquire(makeAcquireRequest(key, 'b', { ttlMs: 60_000 }), { timeoutMs: 30_000 })
      await waitUntil('the expiry', async () => (await store.inspect(key))?.state === 'free')
      expect(await store.renew([{ key: other, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      await lock.end()
      expect(await renewal).toMatchObject([{ is: 'lost' }])
      expect(await next).toMatchObject({ is: 'granted' })
      const [[row]] = await bench.sharedPool.query<RowDataPacket[]>(
        'SELECT * FROM holdfast_lease WHERE lease_key = ?',
        [Buffer.from(key)],
      )
      expect(row?.expires_us - row?.granted_us).toBe(60_000_000)
      expect(row?.granted_us - first).toBeGreaterThanOrEqual(700_000)
    })
  }

  const bench = asInstalled

  it('for longer than the timeout: every operation rejects with outcome none, and no connection is lost', async () => {
    const pool = bench.createPool({ connectionLimit: 2 })
    const store = bench.createStore({ clock: createLenientClock() }, pool)
    const keys = [uniqueName(), uniqueName(), uniqueName()]
    for (const key of keys) await acquireOrThrow(store, key, 'a')
    const other = bench.createPool()
    const locks = await Promise.all(keys.map((key) => lockRow(other, key)))
    const call = { timeoutMs: 1_500 }
    const asked = [
      ...keys.map((key) => store.acquire(makeAcquireRequest(key, 'b'), call)),
      ...keys.map((key) => store.release(makeGrant(key, 'a'), call)),
      ...keys.map((key) => store.withdraw(key, 'c', call)),
      ...keys.map((key) => store.revoke(key, {}, call)),
    ]
    for (const error of await Promise.all(asked.map((promise) => expectRejection(promise)))) {
      expect(error).toMatchObject({ outcome: 'none' })
    }
    await acquireOrThrow(store, uniqueName(), 'a')
    await Promise.all(locks.map((lock) => lock.end()))
    for (const key of keys) expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
  })

  it('a long transaction on the same pool does not end a lease', async () => {
    const pool = bench.createPool({ connectionLimit: 2 })
    const leases = createLeases({ store: mysqlStore(pool), ttlMs: 60_000, renewEveryMs: 500 })
    const key = uniqueName()
    await leases.hold(key, async ({ signal, grant }) => {
      const tx = await pool.getConnection()
      await tx.beginTransaction()
      await tx.query('SELECT * FROM holdfast_lease') // an old snapshot
      const store = bench.createStore()
      const { heldMs = 0 } = (await store.inspect(key)) ?? {}
      await waitUntil('a renewal', async () => (await readRenewedAfterMs(store, key)) > heldMs + 500)
      expect(await store.inspect(key)).toMatchObject({ state: 'held', token: grant.token })
      await tx.commit()
      tx.release()
      expect(signal.aborted).toBe(false)
    })
    await leases.close()
  })
})

describe('pools', () => {
  const bench = asInstalled

  it('without a free connection a call rejects with outcome none and names the pool; later calls work', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const store = bench.createStore({}, pool)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    const taken = await pool.getConnection()
    for (const ask of [
      () => store.acquire(makeAcquireRequest(uniqueName(), 'b'), { timeoutMs: 100 }),
      () => store.release(makeGrant(key, 'a'), { timeoutMs: 100 }),
      () => store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }], { timeoutMs: 100 }),
      () => store.inspect(key, { timeoutMs: 100 }),
    ]) {
      expect(await expectRejection(ask())).toMatchObject({
        outcome: 'none',
        message: expect.stringMatching(/was not sent|not sent/),
      })
    }
    taken.release()
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    const impatient = bench.createPool({ connectionLimit: 1, waitForConnections: false })
    const held = await impatient.getConnection()
    const error = await expectRejection(bench.createStore({}, impatient).acquire(makeAcquireRequest(uniqueName(), 'a')))
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/its own pool/) })
    held.release()
  })

  it('with one connection hundreds of operations and a waiting client succeed', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const store = bench.createStore({}, pool)
    const keys = Array.from({ length: 300 }, () => uniqueName())
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    const leases = createLeases({ store: mysqlStore(pool), closeStore: false })
    const waits = leases.acquire(keys[0] ?? '', { waitMs: 20_000 })
    expect(
      (await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))).every(({ is }) => is === 'renewed'),
    ).toBe(true)
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    await (await waits).release()
    await leases.close()
  })

  it('a closed pool, an unreachable server and a refused login reject with outcome none', async () => {
    const pool = bench.server.pool()
    const store = mysqlStore(pool)
    await acquireOrThrow(store, uniqueName(), 'a')
    await pool.end()
    expect(await expectRejection(store.acquire(makeAcquireRequest(uniqueName(), 'a')))).toMatchObject({
      outcome: 'none',
    })
    const nowhere = bench.createPool({ port: await freePort() })
    const error = await expectRejection(bench.createStore({}, nowhere).acquire(makeAcquireRequest(uniqueName(), 'a')))
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/cannot be reached/) })
    const stranger = await expectRejection(
      bench.createStore({}, bench.createPool({ user: 'nobody', password: 'x' })).inspect('x'),
    )
    expect(stranger).toMatchObject({ outcome: 'none', message: expect.stringMatching(/user and password/) })
  })

  it('a server that hangs: the call rejects with outcome unknown, and its connection is not used again', async () => {
    const proxy = await bench.startProxy()
    const store = bench.createStore({}, bench.createPool({ port: proxy.port, connectionLimit: 1 }))
    const key = uniqueName()
    // Another store acquires: a store's first write starts a pruning pass, which would take the only connection.
    await acquireOrThrow(bench.createStore(), key, 'a')
    await store.inspect(key)
    proxy.hang()
    expect(await expectRejection(store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }], { timeoutMs: 200 }))).toMatchObject(
      {
        outcome: 'unknown',
      },
    )
    proxy.heal()
    expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
  })
})

describe('a lost reply', () => {
  const bench = asInstalled

  it('the repeated renewal or release succeeds', async () => {
    const proxy = await bench.startProxy()
    const clock = createSkippingClock()
    const near = bench.createStore({ clock }, bench.createPool({ port: proxy.port, connectionLimit: 1 }))
    const far = bench.createStore()
    const key = uniqueName()
    const token = await acquireOrThrow(near, key, 'a', { ttlMs: 600_000 })
    const renew = (ttlMs = HOUR_MS, timeoutMs = 10_000) => near.renew([{ key, claim: 'a', ttlMs }], { timeoutMs })
    /**
     * Runs each operation twice on the connection, so that its statement is prepared: otherwise that reply would be
     * lost.
     */
    const warmUp = async () => {
      for (const claim of ['one', 'two']) {
        const warm = uniqueName()
        await acquireOrThrow(near, warm, claim)
        await renew(1)
        await near.release(makeGrant(warm, claim))
      }
    }
    await warmUp()
    proxy.swallowReplies()
    const renewal = expectRejection(renew(HOUR_MS, HOUR_MS))
    await waitUntil('the change', async () => ((await far.inspect(key))?.remainingMs ?? 0) > 600_000)
    clock.skip(HOUR_MS)
    expect(await renewal).toMatchObject({ outcome: 'unknown' })
    proxy.heal()
    expect(await renew()).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])
    await warmUp()
    proxy.swallowReplies()
    const release = expectRejection(near.release(makeGrant(key, 'a', token), { timeoutMs: HOUR_MS }))
    await waitUntil('the change', async () => (await far.inspect(key))?.state === 'free')
    clock.skip(HOUR_MS)
    expect(await release).toMatchObject({ outcome: 'unknown' })
    proxy.heal()
    expect(await near.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
  })
})

describe('the clock of the server', () => {
  const bench = MysqlFixture.forSuite({ stepped: true })

  it('forward by an hour a lease expires, back by an hour it stays held, and tokens always rise', async () => {
    const [store, pruning] = [bench.createStore(), bench.createStore({ table: 'pruned' })]
    // Under faketime, creating the tables can take longer than an acquire may.
    for (const each of [store, pruning]) await each.install()
    const [key, held] = [uniqueName(), uniqueName()]
    const tokens = [await acquireOrThrow(store, key, 'a', { ttlMs: 60_000 })]
    bench.server.setClock(3_600)
    expect(await store.renew([{ key, claim: 'a', ttlMs: 60_000 }])).toEqual([{ is: 'lost', reason: 'expired' }])
    tokens.push(await acquireOrThrow(store, key, 'b', { ttlMs: 60_000 }))
    await acquireOrThrow(store, held, 'a', { ttlMs: 60_000 })
    const names = ['k', 'l', 'm']
    const pruned = await Promise.all(names.map((name) => acquireOrThrow(pruning, name, 'a')))
    await Promise.all(names.map((name) => pruning.release(makeGrant(name, 'a'))))
    expect(await pruning.prune({ olderThanMs: 0 })).toBe(3)
    bench.server.setClock(-3_600)
    const again = await Promise.all(names.map((name) => acquireOrThrow(pruning, name, 'b')))
    expect(Math.min(...again)).toBeGreaterThan(Math.max(...pruned))
    expect(await store.acquire(makeAcquireRequest(held, 'b'))).toMatchObject({ because: 'held' })
    expect(await store.renew([{ key: held, claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    for (const claim of ['c', 'd']) {
      await store.release(makeGrant(key, (await store.inspect(key))?.claim ?? ''))
      tokens.push(await acquireOrThrow(store, key, claim))
    }
    expect([...tokens].sort((a, b) => a - b)).toEqual(tokens)
    expect(new Set(tokens).size).toBe(tokens.length)
    bench.server.setClock(0)
  })
})

describe('a binary log', () => {
  const bench = MysqlFixture.forSuite({ args: ['--log-bin', '--binlog-format=STATEMENT', '--server-id=1'] })

  it('the format STATEMENT is refused with advice, MIXED works, and a read-only server is named', async () => {
    const error = await expectRejection(bench.createStore().acquire(makeAcquireRequest(uniqueName(), 'a')))
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/binlog_format is STATEMENT/) })
    await bench.sharedPool.query("SET GLOBAL binlog_format = 'MIXED'")
    const store = bench.createStore({}, bench.createPool())
    const keys = [uniqueName(), uniqueName(), uniqueName()]
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    await bench.sharedPool.query("CREATE USER app@'%'")
    await bench.sharedPool.query("GRANT ALL ON test.* TO app@'%'")
    await bench.sharedPool.query('SET GLOBAL read_only = 1')
    const refused = await expectRejection(
      bench.createStore({}, bench.createPool({ user: 'app' })).acquire(makeAcquireRequest(uniqueName(), 'a')),
    )
    expect(refused).toMatchObject({ outcome: 'none', message: expect.stringMatching(/replica or read-only/) })
  })
})

/** Repeats a call until the pool has replaced its broken connections. */
async function settled<T>(ask: () => Promise<T>): Promise<T> {
  let answer: { value: T } | undefined
  await waitUntil('an answer', async () => {
    try {
      answer = { value: await ask() }
    } catch (error) {
      if (!(error instanceof StoreError)) throw error
    }
    return answer !== undefined
  })
  return (answer as unknown as { value: T }).value
}

/** Kills all other sessions and returns their number. */
async function killSessions(pool: Pool): Promise<number> {
  const [rows] = await pool.query<RowDataPacket[]>(
    "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user = 'root'",
  )
  for (const { id } of rows) await pool.query(`KILL ${id}`).catch(() => {})
  return rows.length
}
