// `fence.transaction` on connections of pg and postgres.js that stop responding.
import type pg from 'pg'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { type PostgresClient, postgresFence } from '../../../../src/stores/postgres/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import {
  createSilenceFixture,
  defineSilenceTests,
  expectLockWaitSurvives,
  PAST_RESPONSE_TIMEOUT_MS,
  type SilenceTarget,
} from '../../../fence/silence-cases.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'
import { PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

const BEGIN = /begin ?\0/
const CHECK = /insert into "public"."holdfast_fence"|with asked/

const shared = {
  port: () => bench.server.port,
  wait: /lock_not_available/,
  async lockTable() {
    const migration = await bench.connect()
    await migration.query('begin; lock table holdfast_fence')
    const waiters = "select from pg_locks where not granted and locktype = 'relation'"
    return {
      waiting: async () => (await migration.query(waiters)).rows.length,
      unlock: () => migration.query('commit'),
    }
  },
}

const onPg = (user = 'postgres', wrap = (pool: pg.Pool): PostgresClient => pool): SilenceTarget => ({
  ...shared,
  setupStatements: [CHECK],
  closesConnections: true,
  open(port, max, options) {
    const [fence, pool] = [
      postgresFence(options),
      createPgPool(bench.urlThrough({ port }).replace('postgres@', `${user}@`), { max }),
    ]
    const client = wrap(pool) as pg.Pool
    return {
      transaction: (grant, work) => fence.transaction(client, grant, (tx) => work?.((sql) => tx.query(sql))),
      end: () => pool.end(),
    }
  },
})

describe('with pg', () => defineSilenceTests(onPg()))

describe('a begin of pg without a response', () => {
  /** The pool has `idle` idle connections, and room for `max` in all. */
  async function stageWith(idle: number, max: number, wrap = (pool: pg.Pool): PostgresClient => pool) {
    const pools: pg.Pool[] = []
    const staged = await createSilenceFixture(
      onPg('postgres', (pool) => {
        pools.push(pool)
        return wrap(pool)
      }),
      max,
    )
    const pool = pools[0] as pg.Pool
    for (const connection of await Promise.all(Array.from({ length: idle }, () => pool.connect()))) connection.release()
    return { ...staged, pool }
  }

  const withoutCounts = (pool: pg.Pool) => ({ connect: () => pool.connect(), query: pool.query.bind(pool) })

  it.each([
    ['an idle connection', 1, undefined],
    ['a new connection of a wrapper without idleCount', 0, withoutCounts],
  ])('on %s is given up, and the function runs once, on another connection', async (_, idle, wrap) => {
    const { clock, address, client, grant } = await stageWith(idle, 3, wrap)
    const [work, stalling] = [vi.fn(), address.stallAt(BEGIN)]
    const call = client.transaction(grant, work)
    const stalled = await stalling
    await clock.advance(PAST_RESPONSE_TIMEOUT_MS)
    await call
    await waitUntil('the closed connection', () => stalled.isClosed)
    expect(work).toHaveBeenCalledOnce()
  })

  it.each([
    ['a new connection', 0, 3],
    ['a new connection, because an earlier call of the same tick gets the idle one', 1, 3],
    ['a connection that has just been released', 1, 1],
  ])('on %s keeps waiting, and warns after 20 seconds', async (_, idle, max) => {
    const [{ clock, address, client, grant, pool }, printed] = [await stageWith(idle, max), captureWarnings()]
    const stalling = address.stallAt(BEGIN)
    const earlier = idle > 0 ? pool.connect() : undefined
    const call = client.transaction(grant, () => 'in')
    const taken = await earlier
    if (max === 1) taken?.release()
    else onTestFinished(() => taken?.release())
    const stalled = await stalling
    await clock.advance(20_000)
    expect(printed).toEqual([])
    await clock.advance(120_000)
    expect(printed).toEqual([expect.stringMatching(`^HOLDFAST_FENCE_OVERDUE: .*"${grant.key}".*PgBouncer.*maxHoldMs`)])
    stalled.resume()
    expect([await call, stalled.isClosed]).toEqual(['in', false])
  })
})

describe.each([
  [3, postgres],
  [4, postgres4 as unknown as typeof postgres],
])('with postgres.js %i', (_, connect) =>
  defineSilenceTests({
    ...shared,
    setupStatements: [BEGIN, CHECK],
    closesConnections: false,
    open(port, max, options) {
      const [fence, sql] = [postgresFence(options), connect(bench.urlThrough({ port }), { max, onnotice() {} })]
      return {
        transaction: (grant, work) => fence.transaction(sql, grant, (tx) => work?.((text) => tx.unsafe(text))),
        end: () => sql.end({ timeout: 0 }),
      }
    },
  }),
)

it('a role without PL/pgSQL waits for the row in one piece, which has no limit', async () => {
  const fence = postgresFence()
  await fence.install(bench.createPool())
  await bench.server.sql(`create role plain login; grant all on holdfast_fence to plain;
    revoke usage on language plpgsql from public`)
  const [way, other] = [onPg('plain'), await bench.connect()]
  // `statement` locks only the row.
  const lockingTheRow: SilenceTarget['open'] = () => ({
    async transaction(grant, work) {
      const { sql, params } = fence.statement(grant)
      await other.query('begin')
      await other.query(sql, [...params])
      await work?.((text) => other.query(text))
      await other.query('commit')
    },
    end() {},
  })
  await expectLockWaitSurvives(
    {
      ...way,
      wait: /admitted as \(/,
      open: (port, ...rest) => (port === way.port() ? lockingTheRow : way.open)(port, ...rest),
    },
    120_000,
  )
})
