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

const fixture = RedisFixture.forSuite()
let cluster: RedisCluster
beforeAll(async () => {
  cluster = await RedisCluster.start()
})
afterAll(() => cluster?.stop())

/** Extracts the basic list of ACL rules from a page. For a Cluster, adds the rules in the sentence about Clusters. */
async function readDocumentedRules(page: string, isCluster: boolean): Promise<string[]> {
  const sentences = readDocSection(page, '+evalsha').split(/\.\s|\n\n/)
  const rulesInSentencesWith = (text: string): string[] =>
    sentences
      .filter((sentence) => sentence.includes(text))
      .flatMap((sentence) => sentence.match(/[+~&][\w|:*-]+/g) ?? [])

  const rules = [...rulesInSentencesWith('+evalsha'), ...(isCluster ? rulesInSentencesWith('Cluster') : [])]
  if (!(await isRedis6())) return rules

  // On Redis 6.2, the manual says to put `resetchannels` first, and to omit the rules that the same sentence lists.
  return ['resetchannels', ...rules.filter((rule) => !rulesInSentencesWith('6.2').includes(rule))]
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

/** Acquires, releases and reacquires a lock. Returns a function that checks that it can be renewed. */
async function exerciseLock(client: RedisConnection, key: string): Promise<() => Promise<void>> {
  const store = redisStore(client)
  onTestFinished(() => store.close())

  const token = await acquireOrThrow(store, key, 'a')
  await store.release({ key, claim: 'a', holder: 'a', token })
  expect(await acquireOrThrow(store, key, 'b')).toBeGreaterThan(token)

  return async () => expect(await store.renew([{ key, claim: 'b', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
}

/** Loads, invalidates and reloads an entry. Returns a function that checks that Redis still serves it. */
async function exerciseCache(client: RedisConnection, key: string): Promise<() => Promise<void>> {
  const cache = openCache({ store: redisCacheStore(client), storeTimeoutMs: 60_000 })
  let price = 1
  const prices = cache.namespace('prices', { load: () => price, ttlMs: HOUR_MS, loadTimeoutMs: 120_000 })

  expect(await prices.get(key)).toBe(1)
  await prices.update(key, async () => price++)
  await waitUntil('a hit', async () => (await prices.get(key)) === 2 && prices.stats.hits > 0)

  return async () => {
    const hitsBefore = prices.stats.hits
    expect(await prices.get(key)).toBe(2)
    expect(prices.stats.hits).toBe(hitsBefore + 1)
    expect(cache.events).toEqual([])
  }
}

/** The slot of the Redis key that contains `name`. */
async function findSlot(name: string): Promise<number> {
  const keysByNode = await Promise.all(cluster.ports.map((port) => redisCli(port, 'keys', `*${name}*`)))
  const [key = ''] = keysByNode.join('\n').trim().split('\n')
  expect(key).toContain(name)
  return Number(await redisCli(cluster.ports[0] ?? 0, 'cluster', 'keyslot', key))
}

describe.each([
  ['stores/redis.md', exerciseLock],
  ['reference/cache.md', exerciseCache],
])('the ACL rules in %s', (page, exercise) => {
  it.each(clientKinds)('the documented ACL is enough for $name in database 2', async ({ create }) => {
    const user = await createUser([fixture.port], await readDocumentedRules(page, false))
    // ioredis calls the option `db`, and node-redis calls it `database`.
    const client = connect(() => create.standalone(fixture.port, { ...user, db: 2, database: 2 }))
    const name = uniqueName()

    const expectStillWorks = await exercise(client, name)
    await expectStillWorks()

    expect(await redisCli({ port: fixture.port, db: 2 }, 'keys', '*')).toContain(name)
  })

  it.each(clientKinds)(
    'the documented ACL is enough for $name on a Cluster, even while a slot migrates',
    async ({ create }) => {
      const user = await createUser(cluster.ports, await readDocumentedRules(page, true))
      const client = connect(() => create.cluster(cluster, user))
      const name = uniqueName()

      const expectStillWorks = await exercise(client, name)
      await cluster.moveSlot(await findSlot(name), expectStillWorks)
    },
  )
})
