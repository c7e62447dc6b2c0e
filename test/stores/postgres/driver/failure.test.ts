// How the driver reports a broken socket, and whether the warning about a lost lease blames the pool or the server.
import pg from 'pg'
import type { Sql } from 'postgres'
import { expect, it, onTestFinished } from 'vitest'
import { fullPoolWarning, loseLease, NO_RESPONSE_WARNING } from '../../shared/lost-lease.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, captureError, makeAcquireRequest, PostgresFixture } from '../harness.js'

const fixture = PostgresFixture.forSuite()

// These socket errors have five-letter codes, like a SQLSTATE. Most SQLSTATEs mean that nothing was applied.
it.each(['EPIPE', 'EPERM'])(
  'after %s on an acquire that was sent, the outcome is unknown and the connection is closed',
  async (code) => {
    let isSocketBroken = false
    /** Runs each query on the server, but replaces its response with a socket error. */
    class ResponseLosingClient extends pg.Client {
      override query(...args: never[]): never {
        const response = (super.query as (...args: never[]) => Promise<unknown>)(...args)
        const error = Object.assign(new Error(`write ${code}`), { code, syscall: 'write' })
        return (isSocketBroken ? response.then(() => Promise.reject(error)) : response) as never
      }
    }
    await acquireOrThrow(fixture.createStore(), `first ${code}`, 'a') // creates the tables
    const pool = fixture.createPool({ Client: ResponseLosingClient as never })
    // With a `schema`, the acquire is the store's first statement.
    const store = fixture.createStore({ schema: 'public' }, pool)

    isSocketBroken = true
    const error = await captureError(store.acquire(makeAcquireRequest(code, 'a')))

    expect(error).toMatchObject({ outcome: 'unknown' })
    expect(pool.totalCount).toBe(0)
    expect(await fixture.createStore().inspect(code)).toMatchObject({ state: 'held' })
  },
)

// The renewal fails at Holdfast's own timeout, unless the pool has a shorter one. 0 turns the pool's timeout off.
it.each([
  [0, 'timeout', 'unknown'],
  [60_000, 'timeout', 'unknown'],
  [20, 'error', 'none'],
] as const)(
  'if a lease is lost because a pg pool with connectionTimeoutMillis %i is full, the warning blames the pool',
  async (poolTimeoutMs, failsBy, outcome) => {
    const pool = fixture.createPool({ max: 1 })

    const loss = await loseLease(fixture.createStore({}, pool), failsBy, async () => {
      const onlyConnection = await pool.connect()
      onTestFinished(() => onlyConnection.release())
      pool.options.connectionTimeoutMillis = poolTimeoutMs
    })

    expect(loss).toEqual({ outcome, warning: expect.stringMatching(fullPoolWarning('pg')) })
  },
)

it.each(clientKinds.filter(({ name }) => name !== 'pg'))(
  'if a lease is lost because a $name pool is full, the warning and the renewal error blame the pool',
  async (clientKind) => {
    const { client } = fixture.closeAfterSuite(clientKind.open(fixture.server.url, 1))
    const store = fixture.createStore({}, client)

    const loss = await loseLease(store, 'timeout', async () => {
      const onlyConnection = await (client as unknown as Sql).reserve()
      onTestFinished(() => onlyConnection.release())
    })
    const fullPoolMessage = expect.stringMatching(fullPoolWarning('postgres.js'))
    expect(loss).toEqual({ outcome: 'unknown', warning: fullPoolMessage })

    const renewal = fixture
      .createStore({}, client)
      .renew([{ key: 'k', claim: 'a', ttlMs: 1, last: true }], { timeoutMs: 20 })
    expect(await captureError(renewal)).toMatchObject({ outcome: 'unknown', message: fullPoolMessage })
  },
)

it.each(clientKinds)(
  'if a lease is lost because the server is slow, the warning blames the server, not the $name pool',
  async (clientKind) => {
    const { client } = fixture.closeAfterSuite(clientKind.open(fixture.server.url, 5))
    // Opens all connections, because postgres.js also counts a query as queued while its connection opens.
    if (typeof client === 'function') await Promise.all([1, 2, 3, 4, 5].map(() => client.unsafe('select 1')))
    const locker = await fixture.connect()

    // A lock on the lease table stalls the renewal.
    const { warning } = await loseLease(
      fixture.createStore({ schema: 'public', table: 'slow' }, client),
      'timeout',
      () => locker.query('begin; lock slow'),
    )
    await locker.query('rollback')

    expect(warning).toContain(NO_RESPONSE_WARNING)
  },
)
