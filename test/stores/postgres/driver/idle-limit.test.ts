// With a stricter default isolation level, the store wraps each call in a transaction. If its process freezes before the commit, the
// key's row stays locked until the server ends that transaction.
import type pg from 'pg'
import { beforeAll, describe, expect, it } from 'vitest'
import type { PgPool, Query } from '../../../../src/stores/postgres/driver/pg-pool.js'
import { acquireOrThrow, PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()
beforeAll(() => fixture.createStore().install())

async function readIdleLimit(client: pg.Pool | pg.PoolClient): Promise<string> {
  const { rows } = await client.query('show idle_in_transaction_session_timeout')
  return rows[0].idle_in_transaction_session_timeout
}

/** Wraps a pool, and collects the idle limits that are in effect just before each commit. */
function watchCommits(pool: pg.Pool) {
  const idleLimits = new Set<string>()
  const watchedPool: PgPool = {
    query: (text, values) => pool.query(text, values),
    async connect() {
      const connection = await pool.connect()
      return {
        on: (event, listener) => connection.on(event as 'error', listener as () => void),
        release: (destroy) => connection.release(destroy),
        async query(query: string | Query) {
          if (query === 'commit') idleLimits.add(await readIdleLimit(connection))
          return connection.query(query)
        },
      }
    },
  }
  return { watchedPool, idleLimits }
}

describe('with pg and a default isolation level of serializable', () => {
  it.each([
    { sessionLimit: '0', expected: '30s' },
    { sessionLimit: '1min', expected: '30s' },
    { sessionLimit: '1d', expected: '30s' },
    { sessionLimit: '29500ms', expected: '29500ms' },
  ])(
    "a call may be idle for $expected if the session's limit is $sessionLimit, which stays unchanged",
    async ({ sessionLimit, expected }) => {
      const options = `-c default_transaction_isolation=serializable -c idle_in_transaction_session_timeout=${sessionLimit}`
      const pool = fixture.createPool({ options, max: 1 })
      const { watchedPool, idleLimits } = watchCommits(pool)

      await acquireOrThrow(fixture.createStore({ listen: false }, watchedPool), uniqueName(), 'a')

      expect([...idleLimits]).toEqual([expected])
      expect(await readIdleLimit(pool)).toBe(sessionLimit)
    },
  )
})
