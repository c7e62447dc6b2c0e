import type { PoolClient } from 'pg'
import postgresJs from 'postgres'
import { expect, it, onTestFinished } from 'vitest'
import type { JournalBackend } from '../../../src/cache/write/journal.js'
import { postgresJournal } from '../../../src/stores/postgres/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { Gate } from '../gate.js'
import { openCache, range } from '../helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../patterns/fixture.js'
import { openCacheWithCloseControl } from './close-timeout.js'

const newWorld = useServers()

/** By default it saves only when the cache is closed. */
function open(
  world: CacheFixture,
  options: { everyMs?: number; coalesce?: boolean; maxEntries?: number; saveTimeoutMs?: number } = {},
  gate?: Gate,
) {
  const cache = openCacheWithCloseControl(world)
  const writeBehind = postgresJournal(world.pool, {
    everyMs: 3_600_000,
    ...options,
    async save(tx, entries: readonly (readonly [number, number])[]) {
      await gate?.wait()
      await tx.query(
        `with new as (insert into saved (id, n) select * from unnest($1::int[], $2::int[]) returning *)
        update items set n = new.n from new where items.id = new.id`,
        [entries.map(([id]) => id), entries.map(([, n]) => n)],
      )
    },
  })
  const items = cache.namespace('items', { ...NO_EXPIRY, load: (id: number) => world.load(id), writeBehind })
  return { cache, items, writeBehind }
}

const savedIn = async ({ pool }: CacheFixture) =>
  (await pool.query('select n from saved order by place')).rows.map(({ n }) => n)

const secondWaits = (world: CacheFixture) =>
  waitUntil('the second waits', () => world.count("pg_locks where locktype = 'advisory' and not granted"))

it('every process reads a value before it is saved, also after Redis has lost it', async () => {
  const world = await newWorld()
  const [writer, reader] = [open(world), open(world)]
  await reader.items.get(1)
  await writer.items.set(1, 4)
  await writer.cache.transaction(() => writer.items.set(1, 5))
  expect([await reader.items.getMany([1, 2]), await world.load(1)]).toEqual([[5, 0], 0])
  await world.client.flushall()
  expect(await reader.items.get(1, () => -1)).toBe(5)
})

it('concurrent calls of set share commits, and close saves all of them in order', async () => {
  const world = await newWorld()
  const { cache, items } = open(world)
  await Promise.all(range(1_200).map((n) => items.set(n % 100, n)))
  expect(await world.count('(select distinct xmin::text from holdfast_journal) commits')).toBe(2)
  await Promise.all([items.set(0, 1_200), cache.close()])
  expect(await savedIn(world)).toEqual(range(1_201))
  expect([await world.count('items where n > 1100'), await world.count('holdfast_journal')]).toEqual([100, 0])
  await expect(items.set(1, 1)).rejects.toThrow('closed')
})

it('saving one batch of a long journal reads only that batch, even if the table has no statistics', async () => {
  const world = await newWorld()
  const journal = postgresJournal(world.pool, { save: async () => {} }) as JournalBackend<number, number>
  const scope = { namespace: 'items', prefix: '', meets: [] }
  await journal.newest(scope, ['creates the table'])
  await world.pool.query('alter table holdfast_journal set (autovacuum_enabled = false)')
  await journal.append(
    scope,
    range(20_000).map((n) => ({ name: `${n}`, text: '["0","0"]', needs: [] })),
  )
  let read = 0
  await journal.take(
    { ...scope, limit: 500, except: [], wait: true, signal: new AbortController().signal },
    async (tx: PoolClient) => {
      const { rows } = await tx.query(`select (seq_tup_read + idx_tup_fetch)::int as read
      from pg_stat_xact_user_tables where relname = 'holdfast_journal'`)
      read = rows[0].read
    },
  )
  expect(read).toBeGreaterThanOrEqual(500)
  expect(read).toBeLessThan(2_000)
})

it.each([false, true])(
  'with coalesce %s, skipping foreign entries reads each a few times, despite wrong statistics',
  async (coalesce) => {
    const world = await newWorld()
    const journal = postgresJournal(world.pool, { coalesce, save: async () => {} }) as JournalBackend<number, number>
    const scope = { namespace: 'items', prefix: '', meets: [] }
    const append = (names: readonly number[], needs: string[] = []) =>
      journal.append(
        scope,
        names.map((n) => ({ name: `${n}`, text: '["0","0"]', needs })),
      )
    await append(range(10_000).fill(0))
    await world.pool.query(
      'alter table holdfast_journal set (autovacuum_enabled = false); analyze; delete from holdfast_journal',
    )
    await world.pool.query('vacuum analyze holdfast_journal')
    await append(range(1_000), ['codec'])
    await append([-1])
    const countReads = `select (seq_tup_read + idx_tup_fetch + pg_stat_get_xact_tuples_fetched(relid))::int as read
    from pg_stat_xact_user_tables where relname = 'holdfast_journal'`
    const request = { ...scope, limit: 500, except: [], wait: true, signal: new AbortController().signal }
    await journal.take(request, async (tx: PoolClient, entries) => {
      expect(entries).toMatchObject([{ name: '-1' }])
      expect((await tx.query(countReads)).rows[0].read).toBeLessThan(100_000)
    })
  },
)

it('coalesce saves only the newest value of each key', async () => {
  const world = await newWorld()
  const { cache, items } = open(world, { coalesce: true, maxEntries: 2 })
  await Promise.all(range(300).map((n) => items.set(n % 3, n)))
  await cache.close()
  expect(await savedIn(world)).toEqual([297, 298, 299])
})

it('an entry that the database refuses holds back only its own key, and is saved when the cause is gone', async () => {
  const world = await newWorld()
  const { cache, items } = open(world, { everyMs: 20 })
  await Promise.all([items.set(1, 1), items.set(2, -1), items.set(2, 2), items.set(3, 3)])
  await waitUntil('the other keys', () => world.load(3))
  expect([await savedIn(world), await items.get(2)]).toEqual([[1, 3], 2])
  expect(cache.events[0]).toMatchObject({ type: 'save-failed', namespace: 'items', key: 2, cause: { code: '23514' } })
  await world.pool.query('alter table items drop constraint items_n_check')
  await waitUntil('the refused key', async () => (await world.load(2)) === 2)
  expect(await savedIn(world)).toEqual([1, 3, -1, 2])
})

it('retries of many refused entries do not hold back the keys behind them', async () => {
  const world = await newWorld()
  const { items } = open(world, { everyMs: 1 })
  await Promise.all([...range(60).map((id) => items.set(id, -1)), items.set(99, 1)])
  await waitUntil('the last key', () => world.load(99))
  expect(await savedIn(world)).toEqual([1])
})

it('close leaves the entries in the journal if another process is stuck in a batch', async () => {
  const world = await newWorld()
  const gate = new Gate()
  const [first, second] = [open(world, { everyMs: 10, saveTimeoutMs: 60_000 }, gate), open(world)]
  onTestFinished(() => gate.open())
  await second.items.set(1, 1)
  await gate.reached
  await Promise.all([second.cache.close(), secondWaits(world).then(second.cache.expireCloseTimeout)])
  expect([second.cache.eventTypes(), await world.count('holdfast_journal')]).toEqual([['save-failed'], 1])
  gate.open()
  await first.cache.close()
  expect(await savedIn(world)).toEqual([1])
})

it('a second process does not save while the first is in a batch, and set does not wait', async () => {
  const world = await newWorld()
  const gate = new Gate()
  const first = open(world, { everyMs: 10, saveTimeoutMs: 60_000 }, gate)
  onTestFinished(() => gate.open())
  await first.items.set(1, 1)
  await gate.reached
  const second = open(world)
  await second.items.set(1, 2)
  const closing = second.cache.close()
  await secondWaits(world)
  gate.open()
  await closing
  await first.cache.close()
  expect(await savedIn(world)).toEqual([1, 2])
})

it('a later entry waits for the commit of an earlier one, so that ids are in the order of commits', async () => {
  const world = await newWorld()
  const [first, second] = [open(world), open(world)]
  await Promise.all([first.items.get(1), second.items.get(2)])
  await world.pool.query(`create function stall() returns trigger language plpgsql as 'begin lock saved; return null; end';
    create trigger stall after insert on holdfast_journal for each row when (new.id = 1) execute function stall()`)
  const blocker = await world.pool.connect()
  await blocker.query('begin; lock saved')
  const sets: Promise<void>[] = []
  try {
    for (const { items } of [first, second]) {
      sets.push(items.set(1, sets.length + 1))
      await waitUntil('the call waits', async () => (await world.count('pg_locks where not granted')) === sets.length)
    }
    expect((await world.pool.query('select last_value::int as id from holdfast_journal_id_seq')).rows).toEqual([
      { id: 1 },
    ])
  } finally {
    blocker.release(true)
  }
  await Promise.all(sets)
  expect(await first.items.get(1)).toBe(2)
})

it('keys and values reach save as they were given, through postgres.js and with strong consistency', async () => {
  const world = await newWorld()
  await world.pool.query('create role anon; alter default privileges grant all on tables to anon')
  const sql = postgresJs(world.url)
  onTestFinished(() => sql.end({ timeout: 1 }))
  const key = { org: 7n, name: `'\n\0${range(1_500)}` }
  const value = { at: new Date(5), text: '\0\n\ud800', bytes: Buffer.from([255]) }
  const saved: unknown[] = []
  const cache = openCache()
  const writeBehind = postgresJournal(sql, {
    save: async (tx, entries) => saved.push(...entries, [...(await tx`select 1 as n`)]),
  })
  await cache.namespace("it's", { writeBehind, consistency: 'strong' }).set(key, value)
  await cache.close()
  expect(saved).toEqual([[key, value], [{ n: 1 }]])
  await expect(world.pool.query('set local role anon; select from holdfast_journal')).rejects.toThrow(
    'permission denied',
  )
})

it('set rejects and the saver reports it when the journal cannot be reached', async () => {
  const world = await newWorld()
  const { cache, items } = open(world, { everyMs: 10 })
  await items.get(1)
  await world.pool.query('alter table holdfast_journal rename namespace to away')
  await expect(items.set(1, 1)).rejects.toThrow('holdfast_journal')
  expect(await waitUntil('the event', () => cache.events[0])).toMatchObject({ type: 'save-failed', key: undefined })
  await world.pool.query('alter table holdfast_journal rename away to namespace')
  await items.set(1, 2)
  await waitUntil('the row', () => world.load(1))
})

it('writeBehind refuses other ways to write, and wrong options', async () => {
  const world = await newWorld()
  const { cache, items, writeBehind } = open(world)
  await expect(items.update(1, async () => {})).rejects.toThrow('use set')
  expect(() => cache.namespace('a', { writeBehind, save: async () => {} })).toThrow('cannot be used with writeBehind')
  expect(() => cache.namespace('a', { writeBehind: true as never })).toThrow('postgresJournal')
  expect(() => open(world, { maxEntries: 0 })).toThrow('maxEntries')
})
