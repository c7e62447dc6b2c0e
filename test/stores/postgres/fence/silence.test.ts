// `fence.transaction` on half-open connections of pg and postgres.js. A proxy holds back a chosen statement, and the
// test then advances the virtual clock on which the fence's timeouts run.
import type pg from 'pg'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { type PostgresClient, postgresFence } from '../../../../src/stores/postgres/index.js'
import { captureWarnings, hasNoEvent } from '../../../core/capture-warnings.js'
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

const fixture = PostgresFixture.forSuite()

// These match a statement in the bytes that the client sends, where its text ends with a zero byte.
const BEGIN_STATEMENT = /begin ?\0/
const CHECK_STATEMENT = /insert into "public"."holdfast_fence"|with asked/

const commonTarget = {
  port: () => fixture.server.port,
  wait: /lock_not_available/,
  async lockTable() {
    const migration = await fixture.connect()
    await migration.query('begin; lock table holdfast_fence')

    const waitersSql = "select from pg_locks where not granted and locktype = 'relation'"
    return {
      waiting: async () => (await migration.query(waitersSql)).rows.length,
      unlock: () => migration.query('commit'),
    }
  },
}

const createPgTarget = (user = 'postgres', wrapPool = (pool: pg.Pool): PostgresClient => pool): SilenceTarget => ({
  ...commonTarget,
  setupStatements: [CHECK_STATEMENT],
  closesConnections: true,
  open(port, max, options) {
    const fence = postgresFence(options)
    const pool = createPgPool(fixture.urlThrough({ port }).replace('postgres@', `${user}@`), { max })
    const client = wrapPool(pool) as pg.Pool
    return {
      transaction: (grant, work) => fence.transaction(client, grant, (tx) => work?.((sql) => tx.query(sql))),
      end: () => pool.end(),
    }
  },
})

describe('with pg', () => defineSilenceTests(createPgTarget()))

// Only a connection that was idle can have become half-open unnoticed. On any other, a slow BEGIN is probably queued in
// PgBouncer, where each retry would add a client.
describe('with pg, a BEGIN that gets no response', () => {
  async function setUpPool(idleCount: number, poolSize: number, wrapPool = (pool: pg.Pool): PostgresClient => pool) {
    const openedPools: pg.Pool[] = []
    const silenceFixture = await createSilenceFixture(
      createPgTarget('postgres', (pool) => {
        openedPools.push(pool)
        return wrapPool(pool)
      }),
      poolSize,
    )

    // The first pool is the one that connects through the proxy.
    const pool = openedPools[0] as pg.Pool
    const connections = await Promise.all(Array.from({ length: idleCount }, () => pool.connect()))
    for (const connection of connections) connection.release()
    return { ...silenceFixture, pool }
  }

  const hideIdleCount = (pool: pg.Pool) => ({ connect: () => pool.connect(), query: pool.query.bind(pool) })

  it.each([
    ['an idle connection', 1, undefined],
    ['a new connection of a wrapper without idleCount', 0, hideIdleCount],
  ])('BEGIN times out on %s, and the function runs once, on another connection', async (_, idleCount, wrapPool) => {
    const { clock, address, client, grant } = await setUpPool(idleCount, 3, wrapPool)
    const work = vi.fn()

    const stalling = address.stallAt(BEGIN_STATEMENT)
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
  ])('BEGIN has no timeout, and warns after 20 seconds, on %s', async (_, idleCount, poolSize) => {
    const { clock, address, client, grant, pool } = await setUpPool(idleCount, poolSize)
    const warnings = captureWarnings(hasNoEvent)

    const stalling = address.stallAt(BEGIN_STATEMENT)
    const earlierCheckout = idleCount > 0 ? pool.connect() : undefined
    const call = client.transaction(grant, () => 'in')
    const earlierConnection = await earlierCheckout
    // A pool of one passes the released connection on to the transaction. A larger pool opens a new one.
    if (poolSize === 1) earlierConnection?.release()
    else onTestFinished(() => earlierConnection?.release())
    const stalled = await stalling

    await clock.advance(20_000)
    expect(warnings).toEqual([])
    await clock.advance(120_000)
    expect(warnings).toEqual([expect.stringMatching(`^HOLDFAST_FENCE_OVERDUE: .*"${grant.key}".*PgBouncer.*maxHoldMs`)])

    stalled.resume()
    expect(await call).toBe('in')
    expect(stalled.isClosed).toBe(false)
  })
})

describe.each([
  [3, postgres],
  [4, postgres4 as unknown as typeof postgres],
])('with postgres.js %i', (_, connect) =>
  defineSilenceTests({
    ...commonTarget,
    setupStatements: [BEGIN_STATEMENT, CHECK_STATEMENT],
    closesConnections: false,
    open(port, max, options) {
      const fence = postgresFence(options)
      const sql = connect(fixture.urlThrough({ port }), { max, onnotice() {} })
      return {
        transaction: (grant, work) => fence.transaction(sql, grant, (tx) => work?.((text) => tx.unsafe(text))),
        end: () => sql.end({ timeout: 0 }),
      }
    },
  }),
)

// Waiting in slices needs PL/pgSQL. Without it, the statement that compares the tokens waits for the row.
it('a role without PL/pgSQL waits for the row lock in a single statement, which has no timeout', async () => {
  const fence = postgresFence()
  await fence.install(fixture.createPool())
  await fixture.server.sql(`create role plain login; grant all on holdfast_fence to plain;
    revoke usage on language plpgsql from public`)
  const newHolderTarget = createPgTarget('plain')

  // The old holder uses `fence.statement`, which locks only the row.
  const oldHolderSession = await fixture.connect()
  const openOldHolder: SilenceTarget['open'] = () => ({
    async transaction(grant, work) {
      const { sql, params } = fence.statement(grant)
      await oldHolderSession.query('begin')
      await oldHolderSession.query(sql, [...params])
      await work?.((text) => oldHolderSession.query(text))
      await oldHolderSession.query('commit')
    },
    end() {},
  })

  await expectLockWaitSurvives(
    {
      ...newHolderTarget,
      wait: /admitted as \(/,
      // The old holder connects directly, and the new one through the proxy.
      open: (port, ...rest) => (port === newHolderTarget.port() ? openOldHolder : newHolderTarget.open)(port, ...rest),
    },
    120_000,
  )
})
