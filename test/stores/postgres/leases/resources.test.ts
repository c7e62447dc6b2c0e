// A long-running process must not accumulate resources on the Postgres server.
import type pg from 'pg'
import { it } from 'vitest'
import { expectBoundedResources } from '../../shared/resources.js'
import { PostgresFixture } from '../harness.js'

const fixture = PostgresFixture.forSuite()

const countRows = async (session: pg.PoolClient | pg.Pool, source: string): Promise<number> =>
  Number((await session.query(`select count(*) from ${source}`)).rows[0].count)

/** For a view that shows each session only its own rows. Concurrent queries reach each idle connection once. */
async function countRowsInIdleSessions(pools: readonly pg.Pool[], view: string): Promise<number> {
  const counts = pools.flatMap((pool) => Array.from({ length: pool.idleCount }, () => countRows(pool, view)))
  return (await Promise.all(counts)).reduce((sum, count) => sum + count)
}

it('after many keys and waits, Postgres holds few connections, locks, cursors and prepared statements', async () => {
  const admin = await fixture.connect()
  const pools: pg.Pool[] = []

  await expectBoundedResources({
    createStore() {
      // An idle connection stays open, because closing it would hide a leak.
      const pool = fixture.createPool({ max: 3, idleTimeoutMillis: 0 })
      pools.push(pool)
      return fixture.createStore({}, pool)
    },
    countResources: async () => ({
      connections: await countRows(admin, "pg_stat_activity where backend_type = 'client backend'"),
      locks: await countRows(admin, 'pg_locks'),
      cursors: await countRowsInIdleSessions(pools, 'pg_cursors'),
      preparedStatements: await countRowsInIdleSessions(pools, 'pg_prepared_statements'),
    }),
  })
})
