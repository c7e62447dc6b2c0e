// Leases with a failover to an asynchronous or a synchronous standby, PgBouncer in transaction mode, a server whose
// clock is changed, and fifty processes that start on an empty database. Guarantee G2: tokens rise in each of them.
import { fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { fixed } from '../../../../src/locks/retry.js'
import { postgresFence, postgresSchema, postgresStore } from '../../../../src/stores/postgres/index.js'
import { PgBouncer, PostgresServer } from '../../../servers/postgres.js'
import { programPath } from '../../../servers/programs.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { clientKinds, createPgPool } from '../clients.js'
import {
  acquireOrThrow,
  captureError,
  HOUR_MS,
  makeAcquireRequest,
  makeGrant,
  PostgresFixture,
  uniqueName,
} from '../harness.js'

describe('failover to a standby', () => {
  async function startPrimaryAndStandby(mode: 'async' | 'sync', hasAdjustableClock = false) {
    const primary = await PostgresServer.start({
      settings: mode === 'sync' ? ["synchronous_standby_names = 'other'"] : [],
    })
    // A synchronous primary commits nothing before its standby is connected.
    const standby = await PostgresServer.start({ standbyOf: { primary, name: 'other' }, clock: hasAdjustableClock })
    await waitUntil('replication', async () => {
      const [row] = await primary.sql<{ state: string; sync_state: string }>('select * from pg_stat_replication')
      return row?.state === 'streaming' && row.sync_state === mode
    })

    const waitForReplay = async () => {
      const [position] = await primary.sql<{ lsn: string }>('select pg_current_wal_lsn()::text as lsn')
      await waitUntil('the standby', async () => {
        const [row] = await standby.sql<{ there: boolean }>('select pg_last_wal_replay_lsn() >= $1::pg_lsn as there', [
          position?.lsn,
        ])
        return row?.there
      })
    }
    return { primary, standby, waitForReplay }
  }

  it('an unreplicated lease is granted again with a higher token, and the fence rejects its old holder', async () => {
    const { primary, standby, waitForReplay } = await startPrimaryAndStandby('async', true)
    const oldPool = createPgPool(primary.url)
    const oldStore = postgresStore(oldPool, { listen: false })

    // The standby receives the lease of `kept`, and the release of `ended`.
    const keptToken = await acquireOrThrow(oldStore, 'kept', 'a')
    const endedToken = await acquireOrThrow(oldStore, 'ended', 'a')
    await oldStore.release(makeGrant('ended', 'a'))
    await acquireOrThrow(oldStore, 'more', 'a') // A release does not wait for the disk, so this grant flushes it.
    await waitForReplay()

    // Before its promotion, the standby rejects an acquire with a temporary error.
    const standbyStore = postgresStore(createPgPool(standby.url))
    expect(await captureError(standbyStore.acquire(makeAcquireRequest('x', 'a')))).toMatchObject({
      outcome: 'none',
      permanent: false,
      message: expect.stringMatching(/standby/),
    })

    // Replication stops, the primary grants two more leases, and the standby takes over without them.
    await standby.sql("alter system set primary_conninfo = ''")
    await standby.restart() // Postgres 12 reads this setting only at startup.
    const lostToken = await acquireOrThrow(oldStore, 'lost', 'a')
    const secondLostToken = await acquireOrThrow(oldStore, 'lost too', 'a')
    await primary.kill()
    await standby.promote()

    // Two clients now hold `lost`. The new token is higher, because it comes from the server's clock.
    const newPool = createPgPool(standby.url)
    const newStore = postgresStore(newPool, { listen: false })
    expect(await newStore.acquire(makeAcquireRequest('kept', 'b'))).toMatchObject({ is: 'held', token: keptToken })
    const newToken = await acquireOrThrow(newStore, 'lost', 'b')
    expect(newToken).toBeGreaterThan(lostToken)

    const fence = postgresFence()
    await fence.install(newPool)
    const write = async (claim: string, token: number) => {
      const tx = await newPool.connect()
      try {
        await tx.query('begin')
        await fence.admit(tx, makeGrant('lost', claim, token))
        await tx.query('commit')
      } finally {
        tx.release(true)
      }
    }
    await write('b', newToken)
    expect(await captureError(write('a', lostToken))).toMatchObject({ code: 'STALE_TOKEN', admitted: newToken })

    // A known limit: if the new primary's clock is an hour behind, only replicated keys get higher tokens. Other keys
    // get lower ones, which a fence rejects if it has seen the lost token.
    standby.setClock(-3_600)
    expect(await acquireOrThrow(newStore, 'ended', 'b')).toBe(endedToken + 1)
    expect(await acquireOrThrow(newStore, 'lost too', 'b')).toBeLessThan(secondLostToken)

    await Promise.all([oldPool.end(), newPool.end()])
    await Promise.all([primary.stop(), standby.stop()])
  })

  it.each(clientKinds)(
    'with $name, retrying LISTEN on a standby leaks no connections, and succeeds after the promotion',
    async ({ open }) => {
      const { primary, standby, waitForReplay } = await startPrimaryAndStandby('async')
      await primary.sql(postgresSchema())
      await waitForReplay()
      const connected = open(`${standby.url}?application_name=waits`, 1)
      const store = postgresStore(connected.client)

      const stopWatching = new AbortController()
      const watch = store.watch?.('k', { claim: 'a', signal: stopWatching.signal })[Symbol.asyncIterator]()
      const wakeUp = watch?.next()
      await realSleep(2_000) // at least five attempts, which the standby rejects

      const readSessions = () => standby.sql("select from pg_stat_activity where application_name = 'waits'")
      // One belongs to the pool, and one to the current attempt. The backend of an earlier one may still be exiting.
      await waitUntil('two connections at most', async () => (await readSessions()).length <= 2)

      await primary.kill()
      await standby.promote()
      expect(await wakeUp).toMatchObject({ done: false })

      stopWatching.abort()
      await store.close()
      await connected.close()
      await Promise.all([primary.stop(), standby.stop()])
    },
  )

  // The primary is killed right after its last grant, without waiting for the standby to replay anything.
  it('with a synchronous standby, all granted leases survive the promotion', async () => {
    const { primary, standby } = await startPrimaryAndStandby('sync')
    const oldPool = createPgPool(primary.url)
    const oldStore = postgresStore(oldPool, { listen: false })
    const keys = Array.from({ length: 50 }, () => uniqueName())
    const tokens = await Promise.all(keys.map((key) => acquireOrThrow(oldStore, key, 'a')))

    await primary.kill()
    await standby.promote()

    // The promoted server has no synchronous standby of its own, so its commits do not wait for one.
    const newPool = createPgPool(standby.url)
    const newStore = postgresStore(newPool, { listen: false })
    const outcomes = await Promise.all(keys.map((key) => newStore.acquire(makeAcquireRequest(key, 'b'))))
    expect(outcomes.map(({ is, token }) => [is, token])).toEqual(tokens.map((token) => ['held', token]))
    expect(await newStore.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))).toEqual(
      keys.map(() => ({ is: 'renewed', ttlMs: HOUR_MS })),
    )

    await Promise.all([oldPool.end(), newPool.end()])
    await Promise.all([primary.stop(), standby.stop()])
  })
})

describe('PgBouncer in transaction mode', () => {
  const fixture = PostgresFixture.forSuite()
  let bouncer: PgBouncer
  beforeAll(async () => {
    bouncer = await PgBouncer.start(fixture.server, 5)
  })
  afterAll(() => bouncer.stop())

  // The order is not forced. Each client holds the lease ten times, and pauses in it so that an overlap would show.
  it('behind PgBouncer, eight clients take turns holding a lease, and never two at once', async () => {
    const clients = Array.from({ length: 8 }, () =>
      createLeases({
        store: fixture.createStore({ listen: false }, fixture.createPool({ max: 3 }, bouncer.url)),
        closeStore: false,
      }),
    )
    let currentHolders = 0
    let maxHolders = 0
    let holdCount = 0

    await Promise.all(
      clients.map(async (client) => {
        for (let i = 0; i < 10; i++) {
          await client.hold('one', { waitMs: 60_000, retry: fixed({ delayMs: 20 }) }, async () => {
            maxHolders = Math.max(maxHolders, ++currentHolders)
            holdCount++
            await realSleep(1)
            currentHolders--
          })
        }
      }),
    )

    expect(maxHolders).toBe(1)
    expect(holdCount).toBe(80)
    expect(await fixture.server.sql("select * from pg_locks where locktype = 'advisory'")).toEqual([])
  })

  it('negative control: an advisory lock stays held if PgBouncer sends its unlock to another session', async () => {
    const holderPool = fixture.createPool({ max: 1 }, bouncer.url)
    const otherPool = fixture.createPool({ max: 1 }, bouncer.url)
    await holderPool.query('select pg_advisory_lock(7)')

    const otherTx = await otherPool.connect()
    await otherTx.query('begin') // occupies the server session that has the lock
    const { rows } = await holderPool.query('select pg_advisory_unlock(7) as gone')
    await otherTx.query('rollback')
    otherTx.release()

    expect(rows).toEqual([{ gone: false }])
    expect(await fixture.server.sql("select * from pg_locks where locktype = 'advisory'")).toHaveLength(1)
    await fixture.server.sql("select pg_terminate_backend(pid) from pg_locks where locktype = 'advisory'")
  })

  it('a store that listens through PgBouncer reports that wake-ups do not arrive, and its waiters poll', async () => {
    const watchErrors: unknown[] = []
    const store = fixture.createStore({}, fixture.createPool({}, bouncer.url))
    const client = createLeases({
      store,
      closeStore: false,
      onEvent: (event) => event.type === 'watch-failed' && watchErrors.push(event.cause),
    })
    const key = uniqueName()
    const holderStore = fixture.createStore({ listen: false })
    await acquireOrThrow(holderStore, key, 'a')

    const waitingAcquire = client.acquire(key, { waitMs: 60_000 })
    await waitUntil('the event', () => watchErrors.length > 0)
    expect(watchErrors[0]).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/receives no notifications/),
    })

    await holderStore.release(makeGrant(key, 'a'))
    await (await waitingAcquire).release()
    await client.close()
  })
})

// `setClock` sets an offset from the machine's clock, in seconds, which remains in effect for the next test.
describe('a server whose clock is changed', () => {
  const fixture = PostgresFixture.forSuite({ clock: true })

  it('if the clock jumps forward, leases expire, the next renewal reports the loss, and tokens rise', async () => {
    const store = fixture.createStore()
    const client = createLeases({ store, closeStore: false })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: 600_000 })

    fixture.server.setClock(3_600)

    const nextToken = await acquireOrThrow(store, key, 'b')
    expect(nextToken).toBeGreaterThan(lease.token)
    expect(await captureError(lease.renew())).toMatchObject({ reason: 'taken' })
    expect(lease.signal.aborted).toBe(true)
    await client.close()
  })

  it('if the clock jumps back, leases stay held, and the tokens of free and pruned keys keep rising', async () => {
    const store = fixture.createStore()
    const heldKey = uniqueName()
    const freeKey = uniqueName()
    const batchKeys = [uniqueName(), uniqueName(), uniqueName()]
    await acquireOrThrow(store, heldKey, 'a', { ttlMs: 60_000 })
    const freeToken = await acquireOrThrow(store, freeKey, 'a')
    await store.release(makeGrant(freeKey, 'a'))
    const batchTokensBefore = await Promise.all(batchKeys.map((key) => acquireOrThrow(store, key, 'a')))
    await Promise.all(batchKeys.map((key) => store.release(makeGrant(key, 'a'))))

    const prunedStore = fixture.createStore({ table: 'pruned' })
    const prunedToken = await acquireOrThrow(prunedStore, 'k', 'a')
    await prunedStore.release(makeGrant('k', 'a'))
    expect(await prunedStore.prune({ olderThanMs: 0 })).toBe(1)

    fixture.server.setClock(-3_600) // two hours back from where the previous test left it

    expect(await acquireOrThrow(prunedStore, 'k', 'b')).toBe(prunedToken + 1)
    expect(await store.acquire(makeAcquireRequest(heldKey, 'b'))).toMatchObject({ is: 'held' })
    expect(await store.renew([{ key: heldKey, claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    expect(await acquireOrThrow(store, freeKey, 'b')).toBe(freeToken + 1)
    const batchTokensAfter = await Promise.all(batchKeys.map((key) => acquireOrThrow(store, key, 'b')))
    expect(batchTokensAfter).toEqual(batchTokensBefore.map((token) => token + 1))

    await store.release(makeGrant(heldKey, 'a'))
    await acquireOrThrow(store, heldKey, 'b')
  })

  it('daylight saving does not change the expiry of a lease', async () => {
    const berlinPool = fixture.createPool({ options: '-c timezone=Europe/Berlin' })
    const store = fixture.createStore({}, berlinPool)
    const selectValue = async (sql: string) =>
      Object.values((await berlinPool.query<object>(sql)).rows[0] ?? {})[0] as unknown
    const naiveRemainingHours: unknown[] = []

    // Berlin's clocks change at these times. Each lease is acquired a minute before, and checked a second after.
    for (const changeTime of ['2027-03-28T01:00:00Z', '2027-10-31T01:00:00Z']) {
      const key = uniqueName()
      const changeInSeconds = Math.round((Date.parse(changeTime) - Date.now()) / 1_000)
      fixture.server.setClock(changeInSeconds - 60)
      await acquireOrThrow(store, key, 'a', { ttlMs: 600_000 })
      const naiveExpiry = await selectValue("select (localtimestamp + interval '600 s')::text")

      fixture.server.setClock(changeInSeconds + 1)
      expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
      expect(await store.renew([{ key, claim: 'a', ttlMs: 600_000 }])).toMatchObject([{ is: 'renewed' }])
      expect((await store.inspect(key))?.remainingMs).toBeLessThanOrEqual(600_000)
      naiveRemainingHours.push(
        await selectValue(`select round(extract(epoch from timestamp '${naiveExpiry}' - localtimestamp) / 3600)::int`),
      )
    }

    // Negative control: by local time, the first lease would expire an hour early, and the second an hour late.
    expect(naiveRemainingHours).toEqual([-1, 1])
  })

  it("negative control: a lock that trusts its clients' clocks has two holders if those clocks differ", async () => {
    const pool = fixture.createPool()
    await pool.query('create table naive_clock (key text primary key, claim text, expires_ms bigint)')
    const naiveAcquire = async (claim: string, clientNowMs: number) => {
      const { rowCount } = await pool.query(
        'insert into naive_clock as n values ($1, $2, $3) on conflict (key) do update set claim = excluded.claim, expires_ms = excluded.expires_ms where n.expires_ms < $4',
        ['k', claim, clientNowMs + 60_000, clientNowMs],
      )
      return rowCount === 1
    }
    const nowMs = 1_800_000_000_000

    expect(await naiveAcquire('behind', nowMs - 300_000)).toBe(true)
    expect(await naiveAcquire('ahead', nowMs + 300_000)).toBe(true)
  })
})

describe('fifty processes with an empty database', () => {
  const fixture = PostgresFixture.forSuite()

  // Five workers install the tables through their first acquire, while 45 psql processes run the schema's SQL.
  it('fifty processes create the tables concurrently without an error, and each key gets one holder', async () => {
    const program = fileURLToPath(new URL('worker.mjs', import.meta.url))
    const workers = Array.from({ length: 5 }, () =>
      fork(program, [fixture.server.url], { stdio: ['ignore', 'ignore', 'inherit', 'ipc'] }),
    )

    try {
      // A worker's first message says that it is ready, and its second has its results.
      await Promise.all(workers.map((worker) => once(worker, 'message')))
      const pendingReports = Promise.all(workers.map(async (worker) => (await once(worker, 'message'))[0] as unknown))
      for (const worker of workers) worker.send('go')
      const psqlExitCodes = Array.from({ length: 45 }, async () => {
        const psql = spawn(programPath('psql'), ['-q', '-v', 'ON_ERROR_STOP=1', fixture.server.url], {
          stdio: ['pipe', 'ignore', 'inherit'],
        })
        psql.stdin.end(postgresSchema())
        return (await once(psql, 'exit'))[0] as number
      })

      expect(await Promise.all(psqlExitCodes)).toEqual(psqlExitCodes.map(() => 0))
      const reports = (await pendingReports) as { granted: string[]; error?: string }[]
      expect(reports.flatMap(({ error }) => error ?? [])).toEqual([])
      expect(reports.flatMap(({ granted }) => granted).sort()).toEqual(Array.from({ length: 10 }, (_, i) => `key ${i}`))
    } finally {
      for (const worker of workers) worker.kill('SIGKILL')
    }
  })
})
