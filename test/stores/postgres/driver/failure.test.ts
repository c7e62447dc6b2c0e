// How failures of the socket and of the pool are reported.

import pg from 'pg'
import type { Sql } from 'postgres'
import { expect, it, onTestFinished } from 'vitest'
import { fullPoolWarning, loseLease, NO_RESPONSE_WARNING } from '../../shared/lost-lease.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, captureError, makeAcquireRequest, PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

// Errors of the socket have codes too, and some look like a SQLSTATE.
it.each(['EPIPE', 'EPERM'])(
  '%s after an acquire was sent: the outcome is unknown, and the connection ends',
  async (code) => {
    let isBroken = false
    class LosingAnswers extends pg.Client {
      override query(...args: never[]): never {
        const answer = (super.query as (...args: never[]) => Promise<unknown>)(...args)
        const error = Object.assign(new Error(`write ${code}`), { code, syscall: 'write' })
        return (isBroken ? answer.then(() => Promise.reject(error)) : answer) as never
      }
    }
    await acquireOrThrow(bench.createStore(), `first ${code}`, 'a')
    const pool = bench.createPool({ Client: LosingAnswers as never })
    isBroken = true
    expect(await captureError(bench.createStore({}, pool).acquire(makeAcquireRequest(code, 'a')))).toMatchObject({
      outcome: 'unknown',
    })
    expect(pool.totalCount).toBe(0)
    expect(await bench.createStore().inspect(code)).toMatchObject({ state: 'held' })
  },
)

it.each([
  [0, 'timeout', 'unknown'],
  [60_000, 'timeout', 'unknown'],
  [20, 'error', 'none'],
] as const)(
  'a lease lost to a full pg pool with connectionTimeoutMillis %i names the pool',
  async (ms, failsBy, outcome) => {
    const pool = bench.createPool({ max: 1 })
    const lost = await loseLease(bench.createStore({}, pool), failsBy, async () => {
      const taken = await pool.connect()
      onTestFinished(() => taken.release())
      pool.options.connectionTimeoutMillis = ms
    })
    expect(lost).toEqual({ outcome, warning: expect.stringMatching(fullPoolWarning('pg')) })
  },
)

it.each(clientKinds.filter(({ name }) => name !== 'pg'))(
  'a lease lost to a full pool of $name names the pool',
  async (kind) => {
    const { client } = bench.closeAfterSuite(kind.open(bench.server.url, 1))
    const store = bench.createStore({}, client)
    const lost = await loseLease(store, 'timeout', async () => {
      const taken = await (client as unknown as Sql).reserve()
      onTestFinished(() => taken.release())
    })
    const message = expect.stringMatching(fullPoolWarning('postgres.js'))
    expect(lost).toEqual({ outcome: 'unknown', warning: message })
    const renewal = bench
      .createStore({}, client)
      .renew([{ key: 'k', claim: 'a', ttlMs: 1, last: true }], { timeoutMs: 20 })
    expect(await captureError(renewal)).toMatchObject({ outcome: 'unknown', message })
  },
)

it.each(clientKinds)('a lease lost to a slow server does not blame the pool of $name', async (kind) => {
  const { client } = bench.closeAfterSuite(kind.open(bench.server.url, 5))
  // Opens all connections, because postgres.js also counts a query as queued while its connection opens.
  if (typeof client === 'function') await Promise.all([1, 2, 3, 4, 5].map(() => client.unsafe('select 1')))
  const session = await bench.connect()
  const { warning } = await loseLease(bench.createStore({ schema: 'public', table: 'slow' }, client), 'timeout', () =>
    session.query('begin; lock slow'),
  )
  await session.query('rollback')
  expect(warning).toContain(NO_RESPONSE_WARNING)
})
