// Two releases with different shapes share a journal. Each reads and saves only the values that it can decode.
import type { PoolClient } from 'pg'
import { expect, it } from 'vitest'
import type { CacheOptions, NamespaceOptions } from '../../../src/cache/index.js'
import { systemClock } from '../../../src/core/clock.js'
import { postgresJournal } from '../../../src/stores/postgres/index.js'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { waitUntil } from '../../servers/waiting.js'
import { openCache, range } from '../helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../patterns/fixture.js'

const newWorld = useServers()
const AT_CLOSE = 3_600_000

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

function start(
  world: CacheFixture,
  { field = 'n', types = {}, everyMs = AT_CLOSE, coalesce = false, maxEntries = 500, ...options }: Release,
) {
  const store = redisCacheStore(world.client, { prefix: world.url })
  const cache = openCache({ store, types, clock: { ...systemClock } })
  const writeBehind = postgresJournal(world.pool, {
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
  const load = async (id: number) => ({ [field]: (await world.load(id)) as number })
  return { cache, items: cache.namespace('items', { ...NO_EXPIRY, ...options, load, writeBehind }) }
}

const OLD = { shapeVersion: 1 }
const NEW = { shapeVersion: 'é\0', field: 'count' }
const json = { encode: (value: unknown) => JSON.stringify(value), decode: (text: string) => JSON.parse(text) }
const types = { Count: { class: Count, encode: ({ n }: Count) => n, decode: (n: number) => new Count(n) } }

const savedIn = async ({ pool }: CacheFixture, id: number) =>
  (await pool.query('select n from saved where id = $1 order by place', [id])).rows.map(({ n }) => n)

it.each<[string, Release, Release]>([
  ['shapeVersion 1', OLD, NEW],
  ['no shapeVersion', {}, NEW],
  ['a codec', { codec: json }, {}],
  ['the class Count in types', { types }, {}],
])('a value written with %s is kept and reported by a release without it', async (needs, last, next) => {
  const [world, printed] = [await newWorld(), captureWarnings()]
  const writer = start(world, last)
  await writer.items.set(1, (last.types ? new Count(7) : { n: 7 }) as never)
  const other = start(world, { ...next, everyMs: 20 })
  const reading = other.items.get(1)
  await other.items.set(2, { [next.field ?? 'n']: 8 })
  await waitUntil('the other key', () => world.load(2))
  await world.pool.query("update holdfast_journal set entry = regexp_replace(entry, ',[0-9]{13},', ',1000,')")
  expect(await waitUntil('the warning', () => printed[0])).toMatch(
    RegExp(`^HOLDFAST_JOURNAL_FOREIGN: .*Run a process with ${needs}`),
  )
  expect([await world.load(1), other.cache.events]).toEqual([0, []])
  await writer.cache.close()
  expect(await reading).toEqual({ [next.field ?? 'n']: 7 })
})

it('a key of a class in types is saved as an instance, and only by a release with that class', async () => {
  const world = await newWorld()
  const cache = openCache({ store: redisCacheStore(world.client, { prefix: world.url }), types })
  const saved: unknown[] = []
  const save = async (_: unknown, entries: readonly unknown[]) => void saved.push(...entries)
  const writeBehind = postgresJournal<Count, number>(world.pool, { everyMs: AT_CLOSE, save })
  await cache.namespace('items', { ...NO_EXPIRY, load: () => 0, writeBehind }).set(new Count(1), 7)
  const other = start(world, { everyMs: 20 })
  await other.items.set(2, { n: 8 })
  await waitUntil('the other key', () => world.load(2))
  await cache.close()
  expect([saved, other.cache.events]).toStrictEqual([[[new Count(1), 7]], []])
})

it('a read of a value that no process saves rejects with the cause, and nothing is cached for the key', async () => {
  const world = await newWorld()
  const writer = start(world, OLD)
  await writer.items.set(1, { n: 7 })
  const { items } = start(world, { ...NEW, loadTimeoutMs: 500 })
  const errorOf = () => items.get(1).catch((error) => error.code === 'STORE_ERROR' && error)
  expect((await waitUntil('the error', errorOf)).message).toMatch(/1 of "items" was written with shapeVersion 1/)
  expect(await writer.items.get(1)).toEqual({ n: 7 })
})

it('a read waits only for the entry that it found, although the other release has written again', async () => {
  const world = await newWorld()
  const [writer, { items }] = [start(world, OLD), start(world, NEW)]
  await writer.items.set(1, { n: 7 })
  const reading = items.getMany([2, 1])
  await waitUntil('the wait', () =>
    world.count(
      "pg_stat_activity where datname = current_database() and query like '%select id::text%' and pid <> pg_backend_pid()",
    ),
  )
  await writer.items.set(1, { n: 8 })
  await world.pool.query('update items set n = 7 where id = 1; delete from holdfast_journal where id = 1')
  expect(await reading).toEqual([{ count: 0 }, { count: 7 }])
  await writer.cache.close()
  expect(await items.get(1)).toEqual({ count: 8 })
})

it('a rebuild that changes the text of a codec or a type saves the values of the last build', async () => {
  const world = await newWorld()
  await start(world, { codec: json }).items.set(1, { n: 7 })
  await start(world, { types }).items.set(2, new Count(8) as never)
  await start(world, { codec: { encode: (v) => JSON.stringify(v), decode: (t) => JSON.parse(t) } }).cache.close()
  await start(world, { types: { Count: { ...types.Count, decode: (m: number) => new Count(m) } } }).cache.close()
  expect([await world.load(1), await world.load(2)]).toEqual([7, 8])
})

it('an entry of version 0.3, which names no shape, is read and saved by any release', async () => {
  const world = await newWorld()
  await start(world, OLD).items.set(1, { count: 7 })
  await world.pool.query("update holdfast_journal set entry = regexp_replace(entry, ',\t.*\t', '')")
  const { cache, items } = start(world, NEW)
  expect(await items.get(1)).toEqual({ count: 7 })
  await cache.close()
  expect(await world.load(1)).toBe(7)
})

it.each([1, 500])(
  'in batches of %i, two releases save the values of a key in order, also while one closes',
  async (maxEntries) => {
    const world = await newWorld()
    const [old, next] = [start(world, { ...OLD, maxEntries, everyMs: 20 }), start(world, { ...NEW, maxEntries })]
    await next.items.set(1, { count: 0 })
    for (const n of [1, 2]) await old.items.set(1, { n })
    await next.items.set(1, { count: 3 })
    await old.items.set(1, { n: 4 })
    await old.items.set(2, { n: 1 })
    await waitUntil('the key behind them', () => world.load(2))
    expect(await savedIn(world, 1)).toEqual([])
    await next.cache.close()
    start(world, { ...NEW, everyMs: 20 }) // takes over if the machine stalled for the whole of `close`
    await waitUntil('the last value', async () => (await world.load(1)) === 4)
    expect(await savedIn(world, 1)).toEqual(range(5))
  },
)

it('with coalesce, the release of the newest value saves a key, and delete drops values of every shape', async () => {
  const world = await newWorld()
  const [old, next] = [start(world, { ...OLD, coalesce: true }), start(world, { ...NEW, coalesce: true })]
  await Promise.all([old.items.set(1, { n: 1 }), next.items.set(2, { count: 1 }), old.items.set(3, { n: 1 })])
  await Promise.all([next.items.set(1, { count: 2 }), old.items.set(2, { n: 2 }), next.items.delete(3)])
  await next.cache.close()
  expect([await savedIn(world, 1), await savedIn(world, 2)]).toEqual([[2], []])
  await old.cache.close()
  expect(await Promise.all([1, 2, 3].map((id) => savedIn(world, id)))).toEqual([[2], [2], []])
})

it.each([
  [undefined, 1],
  [1, undefined],
  ['2.0.0', '2.0.1'],
])('a value from a codec or type of the version %s is saved with the version %s', async (last, next) => {
  const world = await newWorld()
  const typesOf = (version: typeof last) => ({ Count: { ...types.Count, version } })
  await start(world, { codec: { ...json, version: last } }).items.set(1, { n: 7 })
  await start(world, { types: typesOf(last) }).items.set(2, new Count(8) as never)
  await start(world, { codec: { ...json, version: next }, types: typesOf(next) }).cache.close()
  expect([await world.load(1), await world.load(2)]).toEqual([7, 8])
})
