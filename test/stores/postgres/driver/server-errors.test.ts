// What the store does with a connection, and what it advises, after the server has reported an error.
import { expect, it } from 'vitest'
import { toStoreError } from '../../../../src/stores/postgres/driver/failure.js'
import { acquireOrThrow, captureError, HOUR_MS, PostgresFixture, uniqueName } from '../harness.js'

// transaction_timeout is new in Postgres 17.
const fixture = PostgresFixture.forSuite({ major: 18 })

it("a connection that transaction_timeout has closed is not lent to the pool's next query", async () => {
  const pool = fixture.createPool({ max: 1 })
  const store = fixture.createStore({}, pool)
  const key = uniqueName()
  await acquireOrThrow(fixture.createStore(), key, 'a')
  // The table lock stalls the inspection until the server ends its session.
  const blocker = await fixture.connect()
  await blocker.query('begin; lock table holdfast_lease')
  await pool.query("set transaction_timeout = '500ms'")
  // Queues the application's query as soon as the store has taken the only connection.
  const nextQuery = new Promise((resolve) => pool.once('acquire', () => resolve(pool.query('select 1 as one'))))

  const failure = captureError(store.inspect(key, { timeoutMs: HOUR_MS }))

  await expect(nextQuery).resolves.toMatchObject({ rows: [{ one: 1 }] })
  expect(await failure).toMatchObject({ cause: { code: '25P04' } }) // transaction_timeout
  await blocker.query('rollback')
})

it("a standby's error for a write advises the primary, and no option that pg ignores", () => {
  const code = '25006' // read_only_sql_transaction
  const { message } = toStoreError(Object.assign(new Error('in recovery'), { code }), 'an acquire', true)

  expect(message).toContain('connect to the primary')
  expect(message).not.toContain('target_session_attrs')
})
