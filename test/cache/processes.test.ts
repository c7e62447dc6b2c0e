// Real processes on real Redis and Postgres, which are killed in the middle of a write or frozen.
import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { holdfast } from '../../bench/cache-races/holdfast.js'
import { races, runRaces } from '../../bench/cache-races/races.js'
import { redisCacheStore } from '../../src/stores/redis/index.js'
import { bundleProgram } from '../bundle-program.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer } from '../servers/redis.js'
import { realSleep, waitUntil } from '../servers/waiting.js'
import { LONG_TIMEOUT_MS, openCache, range } from './helpers.js'
import type { Program } from './process.js'
import { RemoteProcess } from './remote.js'

const PROGRAM = await bundleProgram(new URL('process.ts', import.meta.url))

let database: PostgresServer
let server: RedisServer
let redis: Redis
let pool: pg.Pool
beforeAll(async () => {
  ;[database, server] = await Promise.all([PostgresServer.start(), RedisServer.start()])
  redis = new Redis(server.port, '127.0.0.1')
  pool = new pg.Pool({ connectionString: database.url }).on('error', () => {})
  await pool.query('create table counters as select generate_series(1, 3) as id, 0 as n')
})
afterAll(async () => {
  redis?.disconnect()
  await pool?.end()
  await Promise.all([database?.stop(), server?.stop()])
})

const load = async (id: number) => (await pool.query('select n from counters where id = $1', [id])).rows[0].n as number

function startProcess(): RemoteProcess<Program> {
  const remote = new RemoteProcess<Program>(PROGRAM, [server.port, database.url])
  onTestFinished(() => remote.kill())
  return remote
}

/** Counts the reads of the cache that were older than a query before them, while two processes write and one dies. */
async function oldReads(way: Parameters<Program['increment']>[0], id: number, readCache: () => Promise<number>) {
  const writers = [startProcess(), startProcess()] as const
  await Promise.all(writers.map((writer) => writer.call('increment', way, id, 0)))
  let old = 0
  let isWriting = true
  const compare = async () => {
    if ((await load(id)) > (await readCache())) old++
  }
  const readers = range(3).map(async () => {
    while (isWriting) await compare()
  })
  await Promise.all(writers.map((writer) => writer.call('increment', way, id, 20)))
  await compare()
  await expect(writers[0].call('commitAndDie', way, id)).rejects.toThrow('has ended')
  isWriting = false
  await Promise.all([...readers, compare()])
  expect(await load(id)).toBe(41)
  return old
}

it("with 'strong', no read is older than the database, even after a writer is killed", async () => {
  const options = { consistency: 'strong', load, loadTimeoutMs: LONG_TIMEOUT_MS } as const
  const counters = openCache({ store: redisCacheStore(redis) }).namespace('strong', options)
  expect(await oldReads('strong', 1, () => counters.get(1))).toBe(0)
})

it('with a plain lock around "update, then delete", reads are older than the database', async () => {
  const read = async () => {
    const cached = await redis.get('value:2')
    if (cached !== null) return Number(cached)
    const n = await load(2)
    await redis.set('value:2', n, 'NX')
    return n
  }
  expect(await oldReads('lock, update, delete', 2, read)).toBeGreaterThan(0)
})

it("with 'eventual', a process that was frozen and missed its messages reads the new value at once", async () => {
  const reader = startProcess()
  const counters = openCache({ store: redisCacheStore(redis) }).namespace('eventual')
  await waitUntil('a hit in memory', async () => (await reader.call('readEventual', 3)).memoryHits > 0, 200_000)
  await waitUntil('the subscription', async () => (await redis.pubsub('CHANNELS')).length > 0)
  await reader.whileFrozen(async () => {
    await redis.call('client', 'kill', 'type', 'pubsub')
    await counters.update(3, () => pool.query('update counters set n = 1 where id = 3'))
    await realSleep(process.env.HOLDFAST_SOAK === '1' ? 10_000 : 1_000)
  })
  expect(await reader.call('readEventual', 3)).toMatchObject({ n: 1 })
})

it('the row of Holdfast in the race table has no old value', async () => {
  expect(await runRaces(holdfast, server, database)).toEqual(races.map(() => 'new'))
})
