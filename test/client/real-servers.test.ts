// Lists of keys, `limit` and `revoke` on real servers, with processes that are killed. HOLDFAST_SOAK=1 runs longer.
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { type ClientOptions, createLeases, type LeaseStore } from '../../src/index.js'
import { MysqlServer } from '../servers/mysql.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisCluster, RedisServer } from '../servers/redis.js'
import { realSleep, waitUntil } from '../servers/waiting.js'
import { createGate } from './fixture.js'
import { startProgram, startProgramWithTimeout } from './programs/program.js'

const { connect } = (await import(new URL('./programs/stores.mjs', import.meta.url).href)) as {
  connect(url: string): Promise<{ store: LeaseStore; end(): unknown }>
}
const SOAK = process.env.HOLDFAST_SOAK === '1'
const STORES = ['SQLite', 'Redis', 'Redis Cluster', 'Postgres', 'MariaDB'] as const

let servers: [PostgresServer, MysqlServer, RedisServer, RedisCluster]
let urls: Record<(typeof STORES)[number], string>

beforeAll(async () => {
  servers = await Promise.all([PostgresServer.start(), MysqlServer.start(), RedisServer.start(), RedisCluster.start()])
  const [postgres, mariadb, redis, cluster] = servers
  urls = {
    SQLite: `sqlite:${join(redis.folder, 'leases.db')}`,
    Redis: `redis://127.0.0.1:${redis.port}`,
    'Redis Cluster': `redis-cluster://127.0.0.1:${cluster.ports[0]}`,
    Postgres: postgres.url,
    MariaDB: `mysql://root@127.0.0.1:${mariadb.port}/test`,
  }
})
afterAll(() => Promise.all(servers.map((server) => server.stop())))

it.each(['Postgres', 'Redis Cluster'] as const)(
  'on %s, transfers with keys in random order neither deadlock nor lose money when processes are killed',
  async (name) => {
    const [processes, rounds, transfers] = SOAK ? [20, 10, 15] : [6, 1, 15]
    const [bank] = servers
    const table = `accounts_${STORES.indexOf(name)}`
    await bank.sql(`create table ${table} as select id, 100 as balance from generate_series(0, 9) id`)
    const moves: number[][] = []
    const work = async (crashes: boolean) => {
      const args = crashes ? ['5', 'crash'] : [String(transfers)]
      // Starting this many processes can take most of a minute. A deadlock fails earlier, at the program's `waitMs`.
      const program = startProgramWithTimeout(240_000, 'holdfast', 'transfers', urls[name], bank.url, table, ...args)
      const { code, stderr, lines } = await program.exited
      expect([stderr, code, lines.length]).toEqual(crashes ? ['', null, 4] : ['', 0, transfers])
      moves.push(...lines.map((line) => line.split(' ').map(Number)))
    }
    for (let round = 0; round < rounds; round++)
      await Promise.all(Array.from({ length: processes }, (_, i) => work(i < 2)))
    const balanceOf = (id: number) =>
      moves.reduce((sum, [from, to]) => sum + Number(to === id) - Number(from === id), 100)
    const expected = Array.from({ length: 10 }, (_, id) => ({ id, balance: balanceOf(id) }))
    expect(await bank.sql(`select * from ${table} order by id`)).toEqual(expected)
  },
  600_000,
)

/** A client with its own connections, like another process. */
async function clientOf(url: string, options: Partial<ClientOptions> = {}, atEnd = onTestFinished) {
  const { store, end } = await connect(url)
  const leases = createLeases({ store, ttlMs: 120_000, callTimeoutMs: 20_000, waitMs: 50_000, ...options })
  atEnd(() => leases.close().finally(end))
  return leases
}

it.concurrent.for(STORES)(
  'on %s, all places of a process that was killed with -9 expire within one ttl',
  async (name, context) => {
    const leases = await clientOf(urls[name], {}, context.onTestFinished)
    const program = startProgram('holdfast', 'places', urls[name], 'crash', '3', '3000')
    await program.waitForLine('holding')
    program.kill('SIGKILL')
    await program.exited
    for (const { remainingMs } of (await leases.inspect('crash')).holders)
      expect(remainingMs).toBeLessThanOrEqual(3_000)
    const places = await Promise.all([1, 2, 3].map(() => leases.acquire('crash', { limit: 3 })))
    const tokens = places.map(({ token }) => token).sort((a, b) => a - b)
    expect((await leases.inspect('crash')).holders.map(({ token }) => token)).toEqual(tokens)
    await Promise.all(places.map((place) => place.release()))
  },
)

describe.each(STORES)('%s', (name) => {
  const client = (options?: Partial<ClientOptions>) => clientOf(urls[name], options)

  it('60 callers of three clients fill the five places of a semaphore, and never exceed them', async () => {
    const clients = [await client(), await client(), await client()]
    const full = createGate()
    let [working, most] = [0, 0]
    const work = async ({ token }: { token: number }) => {
      most = Math.max(most, ++working)
      if (working === 5) full.open()
      await full.promise.then(() => realSleep(10))
      working--
      return token
    }
    const calls = clients.flatMap((leases) =>
      Array.from({ length: 20 }, () => leases.hold('export', { limit: 5 }, work)),
    )
    expect(new Set(await Promise.all(calls)).size).toBe(60)
    expect(most).toBe(5)
  })

  it('a writer gets the key alone although readers overlap all the time', async () => {
    const [a, b, writer] = [await client(), await client(), await client()]
    let [reading, reads, isWritten] = [0, 0, false]
    const readers = [a, a, a, b, b, b].map(async (leases, i) => {
      const read = async () => {
        reading++
        reads++
        await realSleep(30 + 7 * i).finally(() => reading--)
      }
      while (!isWritten) await leases.hold('catalogue', { limit: Number.POSITIVE_INFINITY }, read)
    })
    await waitUntil('readers overlap', () => reads > 12 && reading > 1)
    await writer.hold('catalogue', async () => {
      isWritten = true
      const before = [reading, reads]
      await realSleep(50)
      expect(before).toEqual([0, reads])
    })
    await Promise.all(readers)
  })

  it.each([1, 2])('a revoked holder with limit %i can finish, unless the revoke was forced', async (limit) => {
    const leases = await client({ renewEveryMs: 50 })
    const revoked = (force: boolean) =>
      leases.hold('job', { limit }, async (lease) => {
        await leases.revoke('job', { force })
        await waitUntil('the signal aborts', () => lease.signal.aborted)
        return lease.held
      })
    expect(await revoked(false)).toBe(true)
    await expect(revoked(true)).rejects.toMatchObject({ reason: 'revoked', outcome: { value: false } })
  })
})
