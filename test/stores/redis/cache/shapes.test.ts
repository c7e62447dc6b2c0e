// Releases with different shapes keep their entries side by side. Redis and the store in memory follow the same rules.
import { randomUUID } from 'node:crypto'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { CacheBackend } from '../../../../src/cache/backend/contract.js'
import { formatEntry, parseEntryForShape } from '../../../../src/cache/backend/entry.js'
import { MemoryCacheStore } from '../../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../../src/cache/local/memory-budget.js'
import { systemClock } from '../../../../src/core/clock.js'
import { redisCacheStore } from '../../../../src/stores/redis/index.js'
import { LONG_TIMEOUT_MS, openCache, range } from '../../../cache/helpers.js'
import { RedisServer } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'

let server: RedisServer
let client: Redis
beforeAll(async () => {
  server = await RedisServer.start()
  client = new Redis(server.port, '127.0.0.1')
})
afterAll(() => {
  client?.disconnect()
  return server?.stop()
})

const typesOf = (build: number) => ({
  [`URL${build}`]: { class: URL, encode: String, decode: (text: string) => new URL(text) },
})

describe.each<[string, () => CacheBackend]>([
  ['Redis', () => redisCacheStore(client, { prefix: randomUUID() }) as CacheBackend],
  ['memory', () => new MemoryCacheStore(systemClock, new MemoryBudget(2 ** 26))],
])('in %s', (_, newStore) => {
  it.each(['shapeVersion', 'types'])(
    'releases that differ in %s load a key once each, and any write reaches all',
    async (option) => {
      const store = newStore()
      let [version, loads] = [1, 0]
      const releases = range(3).map((release) =>
        openCache({ store, ...(option === 'types' && { types: typesOf(release) }) }).namespace('rows', {
          ...(option === 'shapeVersion' && release > 0 && { shapeVersion: release }),
          ttlMs: 600_000,
          loadTimeoutMs: LONG_TIMEOUT_MS,
          load: (_id: number) => ({ text: `é😀\n${release}`, version, load: ++loads }),
          save: async (_id, row) => ({ ...row, version: ++version }),
          version: (row) => row.version,
        }),
      )
      const expectAll = async () => {
        for (const i of range(9))
          expect(await releases[i % 3]?.get(1)).toMatchObject({ text: `é😀\n${i % 3}`, version })
      }
      await expectAll()
      expect(loads).toBe(3)
      await releases[1]?.update(1, async () => version++)
      await expectAll()
      await releases[2]?.set(1, { text: 'é😀\n2', version, load: 0 })
      await expectAll()
      expect(loads).toBe(9)
      await releases[0]?.get(2)
      await releases[1]?.set(2, { text: 'of release 1', version, load: 0 })
      expect(await releases[0]?.get(2)).toMatchObject({ text: 'é😀\n0', version })
    },
  )

  it('a fill drops entries that have expired, the oldest of five, and an entry that version 0.3 may have written', async () => {
    const store = newStore()
    const stored = async () => (await store.read(['key']))[0]
    const fill = async (shape: string, ttlMs = 600_000) => {
      const [answer] = await store.claim([{ name: 'key', unusable: (await stored()) ?? '' }], 'token', LONG_TIMEOUT_MS)
      const { atMs } = answer as { atMs: number }
      const text = formatEntry({
        shape,
        epoch: 'e',
        freshUntilMs: 1,
        ttlMs,
        version: '',
        tags: [],
        tagVersions: [],
        payload: '0',
      })
      await store.fill([{ name: 'key', ticket: `token ${atMs}`, text, expiresAtMs: atMs + ttlMs }])
      return atMs + ttlMs
    }
    await fill('v1')
    await fill('v1&f')
    expect(await stored()).toMatch(/^2 v1 /)
    const expiresAtMs = await fill('brief', 200)
    await waitUntil('the expiry', async () => (await store.status([])).nowMs > expiresAtMs)
    const kept = async (...shapes: string[]) => {
      const text = await stored()
      return shapes.filter((shape) => parseEntryForShape(text, shape))
    }
    await fill('v2')
    expect(await kept('v1&f', 'brief', 'v2')).toEqual(['v1&f', 'v2'])
    for (const shape of ['v3', 'v4', 'v5']) await fill(shape)
    expect(await kept('v1&f', 'v2', 'v3', 'v4', 'v5')).toEqual(['v2', 'v3', 'v4', 'v5'])
  })
})
