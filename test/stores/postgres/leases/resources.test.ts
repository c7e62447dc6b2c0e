// The resources that Postgres holds for a long-running process.
import type pg from 'pg'
import { it } from 'vitest'
import { expectBoundedResources } from '../../shared/resources.js'
import { PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

const rowsIn = async (session: pg.PoolClient | pg.Pool, from: string): Promise<number> =>
  Number((await session.query(`select count(*) from ${from}`)).rows[0].count)

/** Sums the rows of a view that shows each session only its own rows. */
async function rowsInIdleSessions(pools: readonly pg.Pool[], view: string): Promise<number> {
  const counts = pools.flatMap((pool) => Array.from({ length: pool.idleCount }, () => rowsIn(pool, view)))
  return (await Promise.all(counts)).reduce((sum, n) => sum + n)
}

it('after many keys and waits, Postgres holds few connections, locks, cursors and prepared statements', async () => {
  const admin = await bench.connect()
  const pools: pg.Pool[] = []
  await expectBoundedResources({
    createStore() {
      // An idle connection stays open, because closing it would hide a leak.
      const pool = bench.createPool({ max: 3, idleTimeoutMillis: 0 })
      pools.push(pool)
      return bench.createStore({}, pool)
    },
    countResources: async () => ({
      connections: await rowsIn(admin, "pg_stat_activity where backend_type = 'client backend'"),
      locks: await rowsIn(admin, 'pg_locks'),
      cursors: await rowsInIdleSessions(pools, 'pg_cursors'),
      preparedStatements: await rowsInIdleSessions(pools, 'pg_prepared_statements'),
    }),
  })
})
