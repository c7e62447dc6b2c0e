// @module-tag servers
// @module-tag soak/faults
// A rolling deploy adds an hour of jitter to many tenants on a real server. The soak has 10,000 tenants.
import { Redis } from 'ioredis'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import * as holdfast from '../../../../src/index.js'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { SOAK } from '../../../runner/soak.js'
import { PostgresServer } from '../../../servers/postgres.js'
import { RedisServer } from '../../../servers/redis.js'
import { HOUR } from '../../health/observed-cluster.js'
import { JitterFleet } from './jitter-fleet.js'

const TENANTS = SOAK ? 10_000 : 100

const SERVERS: Record<string, () => Promise<() => holdfast.LeaseStore>> = {
  async Postgres() {
    const server = await PostgresServer.start()
    onTestFinished(() => server.stop())
    const pool = new pg.Pool({ connectionString: server.url }).on('error', () => {})
    onTestFinished(() => pool.end())
    return () => postgresStore(pool)
  },
  async Redis() {
    const server = await RedisServer.start()
    onTestFinished(() => server.stop())
    const client = new Redis(server.port, '127.0.0.1')
    onTestFinished(() => client.disconnect())
    return () => redisStore(client)
  },
}

it.each(Object.entries(SERVERS))(
  `on %s, each of ${TENANTS} tenants runs once and not before its delay, through two deploys`,
  async (_, startServer) => {
    const createStore = await startServer()
    const fleet = new JitterFleet(TENANTS)
    const startWorker = async (jitterMs: number) => {
      const leases = await fleet.startWorker(holdfast, createStore(), { jitterMs })
      onTestFinished(() => leases.close())
      return leases
    }

    const withoutJitter = await startWorker(0)
    const first = await startWorker(HOUR)
    await withoutJitter.close()
    await fleet.stepUntil(3 * HOUR, 3.25 * HOUR)
    // About a quarter of the runs are due by now.
    expect(fleet.runsFor(3 * HOUR).length).toBeGreaterThan(TENANTS / 10)
    expect(fleet.runsFor(3 * HOUR).length).toBeLessThan(TENANTS / 2)
    await startWorker(HOUR)
    await fleet.stepUntil(3 * HOUR, 3.5 * HOUR)
    await first.close()
    await fleet.stepUntil(3 * HOUR, 4 * HOUR)

    const runs = fleet.runsFor(3 * HOUR)
    const dueTimes = fleet.dueTimes(3 * HOUR)
    expect(runs).toHaveLength(TENANTS)
    expect(new Set(runs.map(({ id }) => id)).size).toBe(TENANTS)
    expect(runs.filter(({ id, startMs }) => startMs < (dueTimes[Number(id)] as number))).toEqual([])
    expect(fleet.failures).toEqual([])
  },
  1_800_000,
)
