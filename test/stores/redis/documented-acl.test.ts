// Runs locks and the cache as Redis users that have only the permissions that the manual lists.
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import {
  type RedisClient,
  type RedisConnection,
  redisCacheStore,
  redisConnection,
  redisStore,
} from '../../../src/stores/redis/index.js'
import { openCache } from '../../cache/helpers.js'
import { isRedis6, RedisCluster, redisCli } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { readDocSection } from '../page-section.js'
import { clientKinds } from './clients.js'
import { acquireOrThrow, HOUR_MS, RedisFixture, uniqueName } from './harness.js'

const bench = RedisFixture.forSuite()
let cluster: RedisCluster
beforeAll(async () => {
  cluster = await RedisCluster.start()
})
afterAll(() => cluster?.stop())

/** The page's basic list of ACL rules, and on request those in its sentence about a Cluster. */
async function documentedRules(page: string, isCluster: boolean): Promise<string[]> {
  const sentences = readDocSection(page, '+evalsha').split(/\.\s|\n\n/)
  const rulesNear = (text: string): string[] =>
    sentences
      .filter((sentence) => sentence.includes(text))
      .flatMap((sentence) => sentence.match(/[+~&][\w|:*-]+/g) ?? [])

  const rules = [...rulesNear('+evalsha'), ...(isCluster ? rulesNear('Cluster') : [])]
  if (!(await isRedis6())) return rules
  return ['resetchannels', ...rules.filter((rule) => !rulesNear('6.2').includes(rule))]
}

async function createUser(ports: number[], rules: string[]): Promise<{ username: string; password: string }> {
  const username = uniqueName('user')
  for (const port of ports)
    expect(await redisCli(port, 'acl', 'setuser', username, 'on', '>secret', ...rules)).toBe('OK')
  return { username, password: 'secret' }
}

function connect(createClient: () => RedisClient): RedisConnection {
  const connection = redisConnection(createClient)
  onTestFinished(() => connection.close())
  return connection
}

/** Takes, releases and retakes a lock. Returns a function that renews it. */
async function useLock(client: RedisConnection, key: string): Promise<() => Promise<void>> {
  const store = redisStore(client)
  onTestFinished(() => store.close())
  const token = await acquireOrThrow(store, key, 'a')
  await store.release({ key, claim: 'a', holder: 'a', token })
  expect(await acquireOrThrow(store, key, 'b')).toBeGreaterThan(token)
  return async () => expect(await store.renew([{ key, claim: 'b', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
}

/** Loads, invalidates and reloads an entry. Returns a function that reads it from Redis. */
async function useCache(client: RedisConnection, key: string): Promise<() => Promise<void>> {
  const cache = openCache({ store: redisCacheStore(client), storeTimeoutMs: 60_000 })
  let price = 1
  const prices = cache.namespace('prices', { load: () => price, ttlMs: HOUR_MS, loadTimeoutMs: 120_000 })
  expect(await prices.get(key)).toBe(1)
  await prices.update(key, async () => price++)
  await waitUntil('a hit', async () => (await prices.get(key)) === 2 && prices.stats.hits > 0)
  return async () => {
    const { hits } = prices.stats
    expect(await prices.get(key)).toBe(2)
    expect([prices.stats.hits, cache.events]).toEqual([hits + 1, []])
  }
}

/** The slot of the Redis key that contains `name`. */
async function findSlot(name: string): Promise<number> {
  const lists = await Promise.all(cluster.ports.map((port) => redisCli(port, 'keys', `*${name}*`)))
  const [key = ''] = lists.join('\n').trim().split('\n')
  expect(key).toContain(name)
  return Number(await redisCli(cluster.ports[0] ?? 0, 'cluster', 'keyslot', key))
}

describe.each([
  ['stores/redis.md', useLock],
  ['reference/cache.md', useCache],
])('the ACL of %s', (page, use) => {
  it.each(clientKinds)('lets $name work in database 2', async ({ create }) => {
    const user = await createUser([bench.port], await documentedRules(page, false))
    const client = connect(() => create.standalone(bench.port, { ...user, db: 2, database: 2 }))
    const name = uniqueName()
    const useAgain = await use(client, name)
    await useAgain()
    expect(await redisCli({ port: bench.port, db: 2 }, 'keys', '*')).toContain(name)
  })

  it.each(clientKinds)('lets $name work on a Cluster, also while a slot moves', async ({ create }) => {
    const user = await createUser(cluster.ports, await documentedRules(page, true))
    const client = connect(() => create.cluster(cluster, user))
    const name = uniqueName()
    const useAgain = await use(client, name)
    await cluster.moveSlot(await findSlot(name), useAgain)
  })
})
