// @module-tag servers
// During a deploy, two releases whose values have different shapes share a write-behind journal. An entry that a
// release cannot decode is foreign to it: the release must neither return nor save it, and its reads wait for the save.
import type { PoolClient } from 'pg'
import { expect, it } from 'vitest'
import type { CacheOptions, NamespaceOptions } from '../../../src/cache/index.js'
import { systemClock } from '../../../src/core/clock.js'
import { postgresJournal } from '../../../src/stores/postgres/index.js'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { captureWarnings, hasNoEvent } from '../../core/capture-warnings.js'
import { waitUntil } from '../../servers/waiting.js'
import { openCache, range } from '../helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../patterns/fixture.js'

const createFixture = useServers()
/** An `everyMs` so long that only `close` saves. */
const ONLY_AT_CLOSE = 3_600_000

class Count {
  readonly n: number
  constructor(n: number) {
    this.n = n
  }
}

interface Release extends Pick<NamespaceOptions<number, never>, 'shapeVersion' | 'codec' | 'loadTimeoutMs'> {
  /** The name of the value's only field. A value of another shape would be saved as 99. */
  readonly field?: string
  readonly types?: CacheOptions['types']
  readonly everyMs?: number
  readonly coalesce?: boolean
  readonly maxEntries?: number
}

/** Opens the cache of one process. By default it saves only when it is closed. */
function startRelease(
  fixture: CacheFixture,
  { field = 'n', types = {}, everyMs = ONLY_AT_CLOSE, coalesce = false, maxEntries = 500, ...options }: Release,
) {
  const store = redisCacheStore(fixture.client, { prefix: fixture.url })
  // Repeated warnings are suppressed per clock, so each process gets its own.
  const cache = openCache({ store, types, clock: { ...systemClock } })
  const writeBehind = postgresJournal(fixture.pool, {
    everyMs,
    coalesce,
    maxEntries,
    async save(tx: PoolClient, entries: readonly (readonly [number, Record<string, number>])[]) {
      for (const [id, value] of entries) {
        await tx.query(
          'with log as (insert into saved (id, n) values ($1, $2)) update items set n = $2 where id = $1',
          [id, value[field] ?? 99],
        )
      }
    },
    delete: (tx, ids) => tx.query('delete from items where id = any($1)', [ids]),
  })
  const load = async (id: number) => ({ [field]: (await fixture.load(id)) as number })
  return { cache, items: cache.namespace('items', { ...NO_EXPIRY, ...options, load, writeBehind }) }
}

const OLD_RELEASE = { shapeVersion: 1 }
/** The journal has to escape this `shapeVersion`, because a database may reject such characters in JSON. */
const NEW_RELEASE = { shapeVersion: 'é\0', field: 'count' }
const jsonCodec = { encode: (value: unknown) => JSON.stringify(value), decode: (text: string) => JSON.parse(text) }
const types = { Count: { class: Count, encode: ({ n }: Count) => n, decode: (n: number) => new Count(n) } }

/** Returns every value that was saved for the key, oldest first. */
const savedValues = async ({ pool }: CacheFixture, id: number) =>
  (await pool.query('select n from saved where id = $1 order by place', [id])).rows.map(({ n }) => n)

it.each<[string, Release, Release]>([
  ['shapeVersion 1', OLD_RELEASE, NEW_RELEASE],
  ['no shapeVersion', {}, NEW_RELEASE],
  ['a codec', { codec: jsonCodec }, {}],
  ['the class Count in types', { types }, {}],
])(
  'a release that cannot decode a value written with %s leaves it in the journal, warns, and waits for its save',
  async (requirement, writerRelease, readerRelease) => {
    const fixture = await createFixture()
    const warnings = captureWarnings(hasNoEvent)
    const writer = startRelease(fixture, writerRelease)
    await writer.items.set(1, (writerRelease.types ? new Count(7) : { n: 7 }) as never)

    // Once the reader has saved the later key 2, it has skipped key 1.
    const reader = startRelease(fixture, { ...readerRelease, everyMs: 20 })
    const reading = reader.items.get(1)
    await reader.items.set(2, { [readerRelease.field ?? 'n']: 8 })
    await waitUntil('key 2 to be saved', () => fixture.load(2))

    // Backdates the entry's timestamp, because only an old foreign entry causes a warning.
    await fixture.pool.query("update holdfast_journal set entry = regexp_replace(entry, ',[0-9]{13},', ',1000,')")
    expect(await waitUntil('the warning', () => warnings[0])).toMatch(
      RegExp(`^HOLDFAST_JOURNAL_FOREIGN: .*Run a process with ${requirement}`),
    )
    expect(await fixture.load(1)).toBe(0)
    expect(reader.cache.events).toEqual([])

    await writer.cache.close()
    expect(await reading).toEqual({ [readerRelease.field ?? 'n']: 7 })
  },
)

it('a key whose class is in types reaches save as an instance, and only in a release with that class', async () => {
  const fixture = await createFixture()
  const cache = openCache({ store: redisCacheStore(fixture.client, { prefix: fixture.url }), types })
  const savedEntries: unknown[] = []
  const save = async (_: unknown, entries: readonly unknown[]) => void savedEntries.push(...entries)
  const writeBehind = postgresJournal<Count, number>(fixture.pool, { everyMs: ONLY_AT_CLOSE, save })
  await cache.namespace('items', { ...NO_EXPIRY, load: () => 0, writeBehind }).set(new Count(1), 7)

  const withoutClass = startRelease(fixture, { everyMs: 20 })
  await withoutClass.items.set(2, { n: 8 })
  await waitUntil('key 2 to be saved', () => fixture.load(2))
  await cache.close()

  expect(savedEntries).toStrictEqual([[new Count(1), 7]])
  expect(withoutClass.cache.events).toStrictEqual([])
})

it('a read of a foreign value that no process saves rejects with the cause, and caches nothing', async () => {
  const fixture = await createFixture()
  const writer = startRelease(fixture, OLD_RELEASE)
  await writer.items.set(1, { n: 7 })
  const { items } = startRelease(fixture, { ...NEW_RELEASE, loadTimeoutMs: 500 })

  // The read is retried after any other error, such as a load that times out on a slow machine.
  const readStoreError = () => items.get(1).catch((error) => error.code === 'STORE_ERROR' && error)
  const error = await waitUntil('the error', readStoreError)

  expect(error.message).toMatch(/1 of "items" was written with shapeVersion 1/)
  // Nothing was cached, so the next read fails in the same way.
  expect((await waitUntil('the second error', readStoreError)).message).toBe(error.message)
  expect(await writer.items.get(1)).toEqual({ n: 7 })
})

it('a read waits only for the foreign entry that it found, although the other release has written again', async () => {
  const fixture = await createFixture()
  const writer = startRelease(fixture, OLD_RELEASE)
  const { items } = startRelease(fixture, NEW_RELEASE)
  await writer.items.set(1, { n: 7 })

  // The query shows that the read is polling the journal for the first entry.
  const reading = items.getMany([2, 1])
  await waitUntil('the read to wait', () =>
    fixture.count(
      "pg_stat_activity where datname = current_database() and query like '%select id::text%' and pid <> pg_backend_pid()",
    ),
  )

  // The writer appends a second entry, and the test saves only the first one.
  await writer.items.set(1, { n: 8 })
  await fixture.pool.query('update items set n = 7 where id = 1; delete from holdfast_journal where id = 1')
  expect(await reading).toEqual([{ count: 0 }, { count: 7 }])

  await writer.cache.close()
  expect(await items.get(1)).toEqual({ count: 8 })
})

it("a build that changes the source text of a codec or a type still saves the previous build's values", async () => {
  const fixture = await createFixture()
  await startRelease(fixture, { codec: jsonCodec }).items.set(1, { n: 7 })
  await startRelease(fixture, { types }).items.set(2, new Count(8) as never)

  // The same functions with other parameter names, as a minifier would produce them.
  await startRelease(fixture, {
    codec: { encode: (v) => JSON.stringify(v), decode: (t) => JSON.parse(t) },
  }).cache.close()
  await startRelease(fixture, {
    types: { Count: { ...types.Count, decode: (m: number) => new Count(m) } },
  }).cache.close()

  expect(await fixture.load(1)).toBe(7)
  expect(await fixture.load(2)).toBe(8)
})

it('an entry of Holdfast 0.3, which names no shape, is read and saved by any release', async () => {
  const fixture = await createFixture()
  await startRelease(fixture, OLD_RELEASE).items.set(1, { count: 7 })
  // Removes the entry's list of requirements, which stands between two tabs.
  await fixture.pool.query("update holdfast_journal set entry = regexp_replace(entry, ',\t.*\t', '')")

  const { cache, items } = startRelease(fixture, NEW_RELEASE)
  expect(await items.get(1)).toEqual({ count: 7 })

  await cache.close()
  expect(await fixture.load(1)).toBe(7)
})

it.each([1, 500])(
  'in batches of %i, two releases take turns to save the values of a key in order, even while one closes',
  async (maxEntries) => {
    const fixture = await createFixture()
    const oldRelease = startRelease(fixture, { ...OLD_RELEASE, maxEntries, everyMs: 20 })
    const newRelease = startRelease(fixture, { ...NEW_RELEASE, maxEntries })
    await newRelease.items.set(1, { count: 0 })
    for (const n of [1, 2]) await oldRelease.items.set(1, { n })
    await newRelease.items.set(1, { count: 3 })
    await oldRelease.items.set(1, { n: 4 })

    // Only the old release is saving, and its values of key 1 wait behind the new release's first value.
    await oldRelease.items.set(2, { n: 1 })
    await waitUntil('key 2 to be saved', () => fixture.load(2))
    expect(await savedValues(fixture, 1)).toEqual([])

    await newRelease.cache.close()
    startRelease(fixture, { ...NEW_RELEASE, everyMs: 20 }) // takes over if the machine stalled for the whole of `close`
    await waitUntil('the last value to be saved', async () => (await fixture.load(1)) === 4)
    expect(await savedValues(fixture, 1)).toEqual(range(5))
  },
)

it('with coalesce, the release that wrote the newest value saves the key, and delete drops foreign values', async () => {
  const fixture = await createFixture()
  const oldRelease = startRelease(fixture, { ...OLD_RELEASE, coalesce: true })
  const newRelease = startRelease(fixture, { ...NEW_RELEASE, coalesce: true })
  await Promise.all([
    oldRelease.items.set(1, { n: 1 }),
    newRelease.items.set(2, { count: 1 }),
    oldRelease.items.set(3, { n: 1 }),
  ])
  // Each key is then overwritten or deleted by the other release.
  await Promise.all([
    newRelease.items.set(1, { count: 2 }),
    oldRelease.items.set(2, { n: 2 }),
    newRelease.items.delete(3),
  ])

  await newRelease.cache.close()
  expect(await savedValues(fixture, 1)).toEqual([2])
  expect(await savedValues(fixture, 2)).toEqual([])

  await oldRelease.cache.close()
  expect(await Promise.all([1, 2, 3].map((id) => savedValues(fixture, id)))).toEqual([[2], [2], []])
})

it.each([
  [undefined, 1],
  [1, undefined],
  ['2.0.0', '2.0.1'],
])(
  'a value written with version %s of a codec or type is saved by a release with version %s',
  async (writerVersion, saverVersion) => {
    const fixture = await createFixture()
    const typesWithVersion = (version: typeof writerVersion) => ({ Count: { ...types.Count, version } })
    await startRelease(fixture, { codec: { ...jsonCodec, version: writerVersion } }).items.set(1, { n: 7 })
    await startRelease(fixture, { types: typesWithVersion(writerVersion) }).items.set(2, new Count(8) as never)

    await startRelease(fixture, {
      codec: { ...jsonCodec, version: saverVersion },
      types: typesWithVersion(saverVersion),
    }).cache.close()

    expect(await fixture.load(1)).toBe(7)
    expect(await fixture.load(2)).toBe(8)
  },
)
