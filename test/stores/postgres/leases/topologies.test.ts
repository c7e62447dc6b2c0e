// Topologies: failover to an asynchronous and a synchronous standby, PgBouncer in transaction mode, a server whose
// clock is changed, and fifty processes that start with an empty database. Guarantee G2: tokens rise in each of them.
import { fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { fixed } from '../../../../src/client/retry.js'
import { createLeases } from '../../../../src/index.js'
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

describe('a standby', () => {
  /** A primary with a standby of the given kind. */
  async function pair(kind: 'async' | 'sync', clock = false) {
    const primary = await PostgresServer.start({
      settings: kind === 'sync' ? ["synchronous_standby_names = 'other'"] : [],
    })
    // A synchronous primary commits nothing before its standby is connected.
    const standby = await PostgresServer.start({ standbyOf: { primary, name: 'other' }, clock })
    await waitUntil('replication', async () => {
      const [row] = await primary.sql<{ state: string; sync_state: string }>('select * from pg_stat_replication')
      return row?.state === 'streaming' && row.sync_state === kind
    })
    const caughtUp = async () => {
      const [at] = await primary.sql<{ lsn: string }>('select pg_current_wal_lsn()::text as lsn')
      await waitUntil('the standby', async () => {
        const [row] = await standby.sql<{ there: boolean }>('select pg_last_wal_replay_lsn() >= $1::pg_lsn as there', [
          at?.lsn,
        ])
        return row?.there
      })
    }
    return { primary, standby, caughtUp }
  }

  it('asynchronous: a lease that was not replicated is granted again with a bigger token, and the fence refuses the old holder', async () => {
    const { primary, standby, caughtUp } = await pair('async', true)
    const before = createPgPool(primary.url)
    const old = postgresStore(before, { listen: false })
    const [kept, ended, lost] = ['kept', 'ended', 'lost']
    const keptToken = await acquireOrThrow(old, kept, 'a')
    const endedToken = await acquireOrThrow(old, ended, 'a')
    await old.release(makeGrant(ended, 'a'))
    await acquireOrThrow(old, 'more', 'a') // a release does not wait for the disk, this grant does for both
    await caughtUp()
    expect(
      await captureError(postgresStore(createPgPool(standby.url)).acquire(makeAcquireRequest('x', 'a'))),
    ).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/standby/),
    })
    await standby.sql("alter system set primary_conninfo = ''")
    await standby.restart() // Postgres 12 reads this setting only at startup. Nothing is replicated from here on.
    const lostToken = await acquireOrThrow(old, lost, 'a')
    const lostToo = await acquireOrThrow(old, 'lost too', 'a')
    await primary.kill()
    await standby.promote()

    const after = createPgPool(standby.url)
    const store = postgresStore(after, { listen: false })
    expect(await store.acquire(makeAcquireRequest(kept, 'b'))).toMatchObject({ is: 'held', token: keptToken })
    const again = await acquireOrThrow(store, lost, 'b') // the grant of "a" was not replicated: two clients hold the lease
    expect(again).toBeGreaterThan(lostToken) // by the server's clock
    const fence = postgresFence()
    await fence.install(after)
    const write = async (claim: string, token: number) => {
      const tx = await after.connect()
      try {
        await tx.query('begin')
        await fence.admit(tx, makeGrant(lost, claim, token))
        await tx.query('commit')
      } finally {
        tx.release(true)
      }
    }
    await write('b', again)
    expect(await captureError(write('a', lostToken))).toMatchObject({ code: 'STALE_TOKEN', admitted: again })

    // The limit: if the new primary's clock is an hour behind, tokens of keys that it does not know are smaller.
    standby.setClock(-3_600)
    expect(await acquireOrThrow(store, ended, 'b')).toBe(endedToken + 1) // a replicated key
    expect(await acquireOrThrow(store, 'lost too', 'b')).toBeLessThan(lostToo) // an unknown key: fences that have seen the lost token refuse this one
    await Promise.all([before.end(), after.end()])
    await Promise.all([primary.stop(), standby.stop()])
  })

  it.each(clientKinds)(
    '$name: a standby refuses LISTEN, which leaves no connections behind, and wake-ups work after the promotion',
    async ({ open }) => {
      const { primary, standby, caughtUp } = await pair('async')
      await primary.sql(postgresSchema())
      await caughtUp()
      const connected = open(`${standby.url}?application_name=waits`, 1)
      const store = postgresStore(connected.client)
      const left = new AbortController()
      const watch = store.watch?.('k', { claim: 'a', signal: left.signal })[Symbol.asyncIterator]()
      const wakeUp = watch?.next()
      await realSleep(2_000) // at least five attempts
      const here = () => standby.sql("select from pg_stat_activity where application_name = 'waits'")
      // One of the pool, one for the attempt. The backend of an earlier attempt may still be exiting.
      await waitUntil('two connections at most', async () => (await here()).length <= 2)
      await primary.kill()
      await standby.promote()
      expect(await wakeUp).toMatchObject({ done: false })
      left.abort()
      await store.close()
      await connected.close()
      await Promise.all([primary.stop(), standby.stop()])
    },
  )

  it('synchronous: all leases that were granted survive the promotion', async () => {
    const { primary, standby } = await pair('sync')
    const before = createPgPool(primary.url)
    const old = postgresStore(before, { listen: false })
    const keys = Array.from({ length: 50 }, () => uniqueName())
    const tokens = await Promise.all(keys.map((key) => acquireOrThrow(old, key, 'a')))
    await primary.kill()
    await standby.promote()
    const after = createPgPool(standby.url)
    const store = postgresStore(after, { listen: false })
    // The promoted server has no synchronous standby that it would wait for.
    const answers = await Promise.all(keys.map((key) => store.acquire(makeAcquireRequest(key, 'b'))))
    expect(answers.map(({ is, token }) => [is, token])).toEqual(tokens.map((token) => ['held', token]))
    expect(await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))).toEqual(
      keys.map(() => ({ is: 'renewed', ttlMs: HOUR_MS })),
    )
    await Promise.all([before.end(), after.end()])
    await Promise.all([primary.stop(), standby.stop()])
  })
})

describe('PgBouncer in transaction mode', () => {
  const bench = PostgresFixture.forSuite()
  let bouncer: PgBouncer
  beforeAll(async () => {
    bouncer = await PgBouncer.start(bench.server, 5)
  })
  afterAll(() => bouncer.stop())

  it('eight clients hold one lease in turn, never two at once', async () => {
    const clients = Array.from({ length: 8 }, () =>
      createLeases({
        store: bench.createStore({ listen: false }, bench.createPool({ max: 3 }, bouncer.url)),
        closeStore: false,
      }),
    )
    let inside = 0
    let most = 0
    let rounds = 0
    await Promise.all(
      clients.map(async (client) => {
        for (let i = 0; i < 10; i++) {
          await client.hold('one', { waitMs: 60_000, retry: fixed({ delayMs: 20 }) }, async () => {
            most = Math.max(most, ++inside)
            rounds++
            await realSleep(1)
            inside--
          })
        }
      }),
    )
    expect([most, rounds]).toEqual([1, 80])
    expect(await bench.server.sql("select * from pg_locks where locktype = 'advisory'")).toEqual([])
  })

  it('negative control: an advisory lock is taken on one connection, and its unlock sent on another', async () => {
    const [a, b] = [bench.createPool({ max: 1 }, bouncer.url), bench.createPool({ max: 1 }, bouncer.url)]
    await a.query('select pg_advisory_lock(7)')
    const busy = await b.connect()
    await busy.query('begin') // occupies the connection that has the lock
    const { rows } = await a.query('select pg_advisory_unlock(7) as gone')
    await busy.query('rollback')
    busy.release()
    expect(rows).toEqual([{ gone: false }])
    expect(await bench.server.sql("select * from pg_locks where locktype = 'advisory'")).toHaveLength(1)
    await bench.server.sql("select pg_terminate_backend(pid) from pg_locks where locktype = 'advisory'")
  })

  it('a store without listen: false reports that wake-ups do not arrive, and its waiters poll', async () => {
    const heard: unknown[] = []
    const store = bench.createStore({}, bench.createPool({}, bouncer.url))
    const client = createLeases({
      store,
      closeStore: false,
      onEvent: (event) => event.type === 'watch-failed' && heard.push(event.cause),
    })
    const key = uniqueName()
    const other = bench.createStore({ listen: false })
    await acquireOrThrow(other, key, 'a')
    const lease = client.acquire(key, { waitMs: 60_000 })
    await waitUntil('the event', () => heard.length > 0)
    expect(heard[0]).toMatchObject({ outcome: 'none', message: expect.stringMatching(/receives no notifications/) })
    await other.release(makeGrant(key, 'a'))
    await (await lease).release()
    await client.close()
  })
})

describe('a server whose clock is changed', () => {
  const bench = PostgresFixture.forSuite({ clock: true })

  it('forward by an hour: leases expire, the next renewal reports the loss, and tokens rise', async () => {
    const store = bench.createStore()
    const client = createLeases({ store, closeStore: false })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: 600_000 })
    bench.server.setClock(3_600)
    const next = await acquireOrThrow(store, key, 'b')
    expect(next).toBeGreaterThan(lease.token)
    expect(await captureError(lease.renew())).toMatchObject({ reason: 'taken' })
    expect(lease.signal.aborted).toBe(true)
    await client.close()
  })

  it('back by two hours: leases stay held, and the tokens of all keys go on rising', async () => {
    const store = bench.createStore()
    const [held, free] = [uniqueName(), uniqueName()]
    const many = [uniqueName(), uniqueName(), uniqueName()] // which share a batch
    await acquireOrThrow(store, held, 'a', { ttlMs: 60_000 })
    const before = await acquireOrThrow(store, free, 'a')
    await store.release(makeGrant(free, 'a'))
    const manyBefore = await Promise.all(many.map((key) => acquireOrThrow(store, key, 'a')))
    await Promise.all(many.map((key) => store.release(makeGrant(key, 'a'))))
    const pruning = bench.createStore({ table: 'pruned' })
    const pruned = await acquireOrThrow(pruning, 'k', 'a')
    await pruning.release(makeGrant('k', 'a'))
    expect(await pruning.prune({ olderThanMs: 0 })).toBe(1)
    bench.server.setClock(-3_600)
    expect(await acquireOrThrow(pruning, 'k', 'b')).toBe(pruned + 1)
    expect(await store.acquire(makeAcquireRequest(held, 'b'))).toMatchObject({ is: 'held' })
    expect(await store.renew([{ key: held, claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    expect(await acquireOrThrow(store, free, 'b')).toBe(before + 1)
    const manyAfter = await Promise.all(many.map((key) => acquireOrThrow(store, key, 'b')))
    expect(manyAfter).toEqual(manyBefore.map((token) => token + 1))
    await store.release(makeGrant(held, 'a'))
    await acquireOrThrow(store, held, 'b')
  })

  it('daylight saving does not change the expiry of a lease', async () => {
    const berlin = bench.createPool({ options: '-c timezone=Europe/Berlin' })
    const store = bench.createStore({}, berlin)
    const one = async (sql: string) => Object.values((await berlin.query<object>(sql)).rows[0] ?? {})[0] as unknown
    const naiveHours: unknown[] = []
    // The clocks change in Berlin at these times, in March and in October.
    for (const at of ['2027-03-28T01:00:00Z', '2027-10-31T01:00:00Z']) {
      const key = uniqueName()
      const changeInSeconds = Math.round((Date.parse(at) - Date.now()) / 1_000)
      bench.server.setClock(changeInSeconds - 60)
      await acquireOrThrow(store, key, 'a', { ttlMs: 600_000 })
      const until = await one("select (localtimestamp + interval '600 s')::text")
      bench.server.setClock(changeInSeconds + 1)
      expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
      expect(await store.renew([{ key, claim: 'a', ttlMs: 600_000 }])).toMatchObject([{ is: 'renewed' }])
      expect((await store.inspect(key))?.remainingMs).toBeLessThanOrEqual(600_000)
      naiveHours.push(await one(`select round(extract(epoch from timestamp '${until}' - localtimestamp) / 3600)::int`))
    }
    expect(naiveHours).toEqual([-1, 1]) // by local time one would expire an hour early, the other an hour late
  })

  it("negative control: with the clients' clocks two hold the lock at once", async () => {
    const pool = bench.createPool()
    await pool.query('create table naive_clock (key text primary key, claim text, expires_ms bigint)')
    const acquire = async (claim: string, nowMs: number) => {
      const { rowCount } = await pool.query(
        'insert into naive_clock as n values ($1, $2, $3) on conflict (key) do update set claim = excluded.claim, expires_ms = excluded.expires_ms where n.expires_ms < $4',
        ['k', claim, nowMs + 60_000, nowMs],
      )
      return rowCount === 1
    }
    const nowMs = 1_800_000_000_000
    expect(await acquire('behind', nowMs - 300_000)).toBe(true)
    expect(await acquire('ahead', nowMs + 300_000)).toBe(true)
  })
})

describe('fifty processes with an empty database', () => {
  const bench = PostgresFixture.forSuite()

  it('create the tables at the same time without an error, and each key has one holder', async () => {
    const program = fileURLToPath(new URL('worker.mjs', import.meta.url))
    const workers = Array.from({ length: 5 }, () =>
      fork(program, [bench.server.url], { stdio: ['ignore', 'ignore', 'inherit', 'ipc'] }),
    )
    try {
      await Promise.all(workers.map((worker) => once(worker, 'message')))
      const answers = Promise.all(workers.map(async (worker) => (await once(worker, 'message'))[0] as unknown))
      for (const worker of workers) worker.send('go')
      const bare = Array.from({ length: 45 }, async () => {
        const psql = spawn(programPath('psql'), ['-q', '-v', 'ON_ERROR_STOP=1', bench.server.url], {
          stdio: ['pipe', 'ignore', 'inherit'],
        })
        psql.stdin.end(postgresSchema())
        return (await once(psql, 'exit'))[0] as number
      })
      expect(await Promise.all(bare)).toEqual(bare.map(() => 0))
      const said = (await answers) as { granted: string[]; error?: string }[]
      expect(said.flatMap(({ error }) => error ?? [])).toEqual([])
      expect(said.flatMap(({ granted: keys }) => keys).sort()).toEqual(Array.from({ length: 10 }, (_, i) => `key ${i}`))
    } finally {
      for (const worker of workers) worker.kill('SIGKILL')
    }
  })
})
