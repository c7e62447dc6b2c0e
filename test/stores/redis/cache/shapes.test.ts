// Releases of an application can encode the same entry in different ways, called shapes. One key then holds an entry
// for each shape, so that the releases do not overwrite each other. The Redis and memory stores follow the same rules.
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

/** Each release registers the type under a different name, which gives its entries a different shape. */
const typesForRelease = (release: number) => ({
  [`URL${release}`]: { class: URL, encode: String, decode: (text: string) => new URL(text) },
})

describe.each<[string, () => CacheBackend]>([
  ['Redis', () => redisCacheStore(client, { prefix: randomUUID() }) as CacheBackend],
  ['memory', () => new MemoryCacheStore(systemClock, new MemoryBudget(2 ** 26))],
])('in %s', (_, createStore) => {
  it.each(['shapeVersion', 'types'])(
    'releases that differ in %s each load a key once, and all see a write by any of them',
    async (option) => {
      const store = createStore()
      let version = 1
      let loads = 0
      const releases = range(3).map((release) =>
        openCache({ store, ...(option === 'types' && { types: typesForRelease(release) }) }).namespace('rows', {
          ...(option === 'shapeVersion' && release > 0 && { shapeVersion: release }),
          ttlMs: 600_000,
          loadTimeoutMs: LONG_TIMEOUT_MS,
          // The stored format has lengths in bytes and ends its headers with a newline, so this text is hard to parse.
          load: (_id: number) => ({ text: `é😀\n${release}`, version, load: ++loads }),
          save: async (_id, row) => ({ ...row, version: ++version }),
          version: (row) => row.version,
        }),
      )
      /** The releases take turns, and read three times each. */
      const expectEachReadsItsOwnCurrentValue = async () => {
        for (const i of range(9))
          expect(await releases[i % 3]?.get(1)).toMatchObject({ text: `é😀\n${i % 3}`, version })
      }

      await expectEachReadsItsOwnCurrentValue()
      expect(loads).toBe(3)

      await releases[1]?.update(1, async () => version++)
      await expectEachReadsItsOwnCurrentValue()
      await releases[2]?.set(1, { text: 'é😀\n2', version, load: 0 })
      await expectEachReadsItsOwnCurrentValue()
      expect(loads).toBe(9) // Three more for each of the two writes.

      // `set` also invalidates a key that only another release has cached, and that release loads its own value.
      await releases[0]?.get(2)
      await releases[1]?.set(2, { text: 'of release 1', version, load: 0 })
      expect(await releases[0]?.get(2)).toMatchObject({ text: 'é😀\n0', version })
    },
  )

  it('storing a shape drops expired entries, the oldest of five, and an entry without a fingerprint', async () => {
    const store = createStore()
    const readStoredText = async () => (await store.read(['key']))[0]
    const filterStoredShapes = async (...shapes: string[]) => {
      const text = await readStoredText()
      return shapes.filter((shape) => parseEntryForShape(text, shape))
    }
    /** Stores an entry of this shape, as a load does. Returns its expiry time. */
    const fill = async (shape: string, ttlMs = 600_000) => {
      const request = { name: 'key', unusable: (await readStoredText()) ?? '' }
      const [ticket] = await store.claim([request], 'token', LONG_TIMEOUT_MS)
      const { atMs } = ticket as { atMs: number }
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

    // An entry without a fingerprint (the `&f`) is replaced. So the key holds a single
    // entry, which starts with 2, rather than a bundle of entries, which starts with 3.
    await fill('v1')
    await fill('v1&f')
    expect(await readStoredText()).toMatch(/^2 v1 /)

    const expiresAtMs = await fill('brief', 200)
    await waitUntil('the expiry', async () => (await store.status([])).nowMs > expiresAtMs)
    await fill('v2')
    expect(await filterStoredShapes('v1&f', 'brief', 'v2')).toEqual(['v1&f', 'v2'])

    // A key holds at most four shapes.
    for (const shape of ['v3', 'v4', 'v5']) await fill(shape)
    expect(await filterStoredShapes('v1&f', 'v2', 'v3', 'v4', 'v5')).toEqual(['v2', 'v3', 'v4', 'v5'])
  })
})
