// @module-tag servers
// Write-behind on Postgres and Redis: `set` appends a value to the journal, every process can read it immediately, and
// the values are saved to their rows later, in order.
import type { PoolClient } from 'pg'
import postgresJs from 'postgres4'
import { expect, it, onTestFinished } from 'vitest'
import type { JournalBackend } from '../../../src/cache/write/journal.js'
import { postgresJournal } from '../../../src/stores/postgres/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { Gate } from '../gate.js'
import { openCache, range } from '../helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../patterns/fixture.js'
import { openCacheWithCloseControl } from './close-timeout.js'

const createFixture = useServers()
const CHECK_VIOLATION = '23514'

/** Opens the cache of one process. By default it saves only when it is closed. Each save waits at `saveGate`. */
function startProcess(
  fixture: CacheFixture,
  options: { everyMs?: number; coalesce?: boolean; maxEntries?: number; saveTimeoutMs?: number } = {},
  saveGate?: Gate,
) {
  const cache = openCacheWithCloseControl(fixture)
  const writeBehind = postgresJournal(fixture.pool, {
    everyMs: 3_600_000,
    ...options,
    async save(tx, entries: readonly (readonly [number, number])[]) {
      await saveGate?.wait()
      await tx.query(
        `with new as (insert into saved (id, n) select * from unnest($1::int[], $2::int[]) returning *)
        update items set n = new.n from new where items.id = new.id`,
        [entries.map(([id]) => id), entries.map(([, n]) => n)],
      )
    },
  })
  const items = cache.namespace('items', { ...NO_EXPIRY, load: (id: number) => fixture.load(id), writeBehind })
  return { cache, items, writeBehind }
}

/** Returns every value that was saved, oldest first. */
const savedValues = async ({ pool }: CacheFixture) =>
  (await pool.query('select n from saved order by place')).rows.map(({ n }) => n)

const waitForBlockedSaver = (fixture: CacheFixture) =>
  waitUntil("a process to wait for the journal's lock", () =>
    fixture.count("pg_locks where locktype = 'advisory' and not granted"),
  )

it('another process reads a value before it is saved, even after Redis has lost its data', async () => {
  const fixture = await createFixture()
  const writer = startProcess(fixture)
  const reader = startProcess(fixture)
  await reader.items.get(1)

  await writer.items.set(1, 4)
  await writer.cache.transaction(() => writer.items.set(1, 5))
  expect(await reader.items.getMany([1, 2])).toEqual([5, 0])
  expect(await fixture.load(1)).toBe(0)

  // The journal also takes precedence over a loader that is passed to `get`.
  await fixture.client.flushall()
  expect(await reader.items.get(1, () => -1)).toBe(5)
})

it('concurrent calls of set share commits, and close saves all of them in order', async () => {
  const fixture = await createFixture()
  const { cache, items } = startProcess(fixture)

  // One commit takes up to 1,000 entries. `xmin` identifies the transaction that inserted a row.
  await Promise.all(range(1_200).map((n) => items.set(n % 100, n)))
  expect(await fixture.count('(select distinct xmin::text from holdfast_journal) commits')).toBe(2)

  await Promise.all([items.set(0, 1_200), cache.close()])
  expect(await savedValues(fixture)).toEqual(range(1_201))
  expect(await fixture.count('items where n > 1100')).toBe(100) // each row has its newest value
  expect(await fixture.count('holdfast_journal')).toBe(0)
  await expect(items.set(1, 1)).rejects.toThrow('closed')
})

it('saving one batch of a long journal reads only that batch, even if the table has no statistics', async () => {
  const fixture = await createFixture()
  const journal = postgresJournal(fixture.pool, { save: async () => {} }) as JournalBackend<number, number>
  const scope = { namespace: 'items', prefix: '', meets: [] }
  await journal.newest(scope, ['creates the table'])
  // Autovacuum would collect statistics.
  await fixture.pool.query('alter table holdfast_journal set (autovacuum_enabled = false)')
  await journal.append(
    scope,
    range(20_000).map((n) => ({ name: `${n}`, text: '["0","0"]', needs: [] })),
  )

  let rowsRead = 0
  await journal.take(
    { ...scope, limit: 500, except: [], wait: true, signal: new AbortController().signal },
    async (tx: PoolClient) => {
      const { rows } = await tx.query(`select (seq_tup_read + idx_tup_fetch)::int as read
      from pg_stat_xact_user_tables where relname = 'holdfast_journal'`)
      rowsRead = rows[0].read
    },
  )

  expect(rowsRead).toBeGreaterThanOrEqual(500)
  expect(rowsRead).toBeLessThan(2_000)
})

it.each([false, true])(
  'with coalesce %s, skipping foreign entries does not read a quadratic number of rows, despite wrong statistics',
  async (coalesce) => {
    const fixture = await createFixture()
    const journal = postgresJournal(fixture.pool, { coalesce, save: async () => {} }) as JournalBackend<number, number>
    const scope = { namespace: 'items', prefix: '', meets: [] }
    const append = (names: readonly number[], needs: string[] = []) =>
      journal.append(
        scope,
        names.map((name) => ({ name: `${name}`, text: '["0","0"]', needs })),
      )

    // Misleads the planner: the statistics come from 10,000 entries with one name, and then from an empty table.
    await append(range(10_000).fill(0))
    await fixture.pool.query(
      'alter table holdfast_journal set (autovacuum_enabled = false); analyze; delete from holdfast_journal',
    )
    await fixture.pool.query('vacuum analyze holdfast_journal')

    // The only entry that this process can decode comes after 1,000 foreign ones, which need a codec.
    await append(range(1_000), ['codec'])
    await append([-1])

    const rowsReadSql = `select (seq_tup_read + idx_tup_fetch + pg_stat_get_xact_tuples_fetched(relid))::int as read
    from pg_stat_xact_user_tables where relname = 'holdfast_journal'`
    const request = { ...scope, limit: 500, except: [], wait: true, signal: new AbortController().signal }
    await journal.take(request, async (tx: PoolClient, entries) => {
      expect(entries).toMatchObject([{ name: '-1' }])
      expect((await tx.query(rowsReadSql)).rows[0].read).toBeLessThan(100_000)
    })
  },
)

it('coalesce saves only the newest value of each key', async () => {
  const fixture = await createFixture()
  const { cache, items } = startProcess(fixture, { coalesce: true, maxEntries: 2 })

  await Promise.all(range(300).map((n) => items.set(n % 3, n)))
  await cache.close()

  expect(await savedValues(fixture)).toEqual([297, 298, 299])
})

it('a value that the database rejects blocks only its own key, and is saved once the cause is fixed', async () => {
  const fixture = await createFixture()
  const { cache, items } = startProcess(fixture, { everyMs: 20 })

  // A check constraint of the table rejects the negative value.
  await Promise.all([items.set(1, 1), items.set(2, -1), items.set(2, 2), items.set(3, 3)])
  await waitUntil('key 3 to be saved', () => fixture.load(3))
  expect(await savedValues(fixture)).toEqual([1, 3])
  expect(await items.get(2)).toBe(2)
  expect(cache.events[0]).toMatchObject({
    type: 'save-failed',
    namespace: 'items',
    key: 2,
    cause: { code: CHECK_VIOLATION },
  })

  await fixture.pool.query('alter table items drop constraint items_n_check')
  await waitUntil('key 2 to be saved', async () => (await fixture.load(2)) === 2)
  expect(await savedValues(fixture)).toEqual([1, 3, -1, 2])
})

it('retries of many rejected values do not starve the keys behind them', async () => {
  const fixture = await createFixture()
  const { items } = startProcess(fixture, { everyMs: 1 })

  await Promise.all([...range(60).map((id) => items.set(id, -1)), items.set(99, 1)])
  await waitUntil('the last key to be saved', () => fixture.load(99))

  expect(await savedValues(fixture)).toEqual([1])
})

it('close times out and leaves the entries in the journal if another process is stuck in a batch', async () => {
  const fixture = await createFixture()
  const saveGate = new Gate()
  const stuckProcess = startProcess(fixture, { everyMs: 10, saveTimeoutMs: 60_000 }, saveGate)
  const closingProcess = startProcess(fixture)
  onTestFinished(() => saveGate.open())
  await closingProcess.items.set(1, 1)
  await saveGate.reached

  await Promise.all([
    closingProcess.cache.close(),
    waitForBlockedSaver(fixture).then(closingProcess.cache.expireCloseTimeout),
  ])
  expect(closingProcess.cache.eventTypes()).toEqual(['save-failed'])
  expect(await fixture.count('holdfast_journal')).toBe(1)

  saveGate.open()
  await stuckProcess.cache.close()
  expect(await savedValues(fixture)).toEqual([1])
})

it('while one process saves a batch, a second process can set values, but waits before it saves them', async () => {
  const fixture = await createFixture()
  const saveGate = new Gate()
  const first = startProcess(fixture, { everyMs: 10, saveTimeoutMs: 60_000 }, saveGate)
  onTestFinished(() => saveGate.open())
  await first.items.set(1, 1)
  await saveGate.reached

  const second = startProcess(fixture)
  await second.items.set(1, 2)
  const closing = second.cache.close()
  await waitForBlockedSaver(fixture)

  saveGate.open()
  await closing
  await first.cache.close()
  expect(await savedValues(fixture)).toEqual([1, 2])
})

it('a later entry waits for the commit of an earlier one, so that journal ids are in commit order', async () => {
  const fixture = await createFixture()
  const first = startProcess(fixture)
  const second = startProcess(fixture)
  await Promise.all([first.items.get(1), second.items.get(2)]) // creates the journal table

  // The trigger stalls the insert of the first entry for as long as `blocker` keeps the `saved` table locked.
  await fixture.pool.query(`create function stall() returns trigger language plpgsql as 'begin lock saved; return null; end';
    create trigger stall after insert on holdfast_journal for each row when (new.id = 1) execute function stall()`)
  const blocker = await fixture.pool.connect()
  await blocker.query('begin; lock saved')

  const pendingSets: Promise<void>[] = []
  try {
    for (const { items } of [first, second]) {
      pendingSets.push(items.set(1, pendingSets.length + 1))
      await waitUntil(
        'the set to wait',
        async () => (await fixture.count('pg_locks where not granted')) === pendingSets.length,
      )
    }
    // The second set has not taken an id yet.
    expect((await fixture.pool.query('select last_value::int as id from holdfast_journal_id_seq')).rows).toEqual([
      { id: 1 },
    ])
  } finally {
    blocker.release(true)
  }

  await Promise.all(pendingSets)
  expect(await first.items.get(1)).toBe(2)
})

it('with postgres.js and strong consistency, keys and values reach save unchanged, in a private journal', async () => {
  const fixture = await createFixture()
  await fixture.pool.query('create role anon; alter default privileges grant all on tables to anon')
  const sql = postgresJs(fixture.url)
  onTestFinished(() => sql.end({ timeout: 1 }))
  // A long key, types that JSON lacks, and characters that need escaping: a quote, a newline, NUL and a lone surrogate.
  const key = { org: 7n, name: `'\n\0${range(1_500)}` }
  const value = { at: new Date(5), text: '\0\n\ud800', bytes: Buffer.from([255]) }
  const seenBySave: unknown[] = []
  const cache = openCache()
  const writeBehind = postgresJournal(sql, {
    // The query shows that `tx` is a transaction of postgres.js.
    save: async (tx, entries) => seenBySave.push(...entries, [...(await tx`select 1 as n`)]),
  })

  await cache.namespace("it's", { writeBehind, consistency: 'strong' }).set(key, value)
  await cache.close()

  expect(seenBySave).toEqual([[key, value], [{ n: 1 }]])
  // The default privileges do not apply to the journal table.
  await expect(fixture.pool.query('set local role anon; select from holdfast_journal')).rejects.toThrow(
    'permission denied',
  )
})

it('while the journal table is unusable, set rejects and save-failed is reported, and afterwards saving resumes', async () => {
  const fixture = await createFixture()
  const { cache, items } = startProcess(fixture, { everyMs: 10 })
  await items.get(1) // creates the journal table

  await fixture.pool.query('alter table holdfast_journal rename namespace to away')
  await expect(items.set(1, 1)).rejects.toThrow('holdfast_journal')
  expect(await waitUntil('the event', () => cache.events[0])).toMatchObject({ type: 'save-failed', key: undefined })

  await fixture.pool.query('alter table holdfast_journal rename away to namespace')
  await items.set(1, 2)
  await waitUntil('the value to be saved', () => fixture.load(1))
})

it('writeBehind rejects update, the save option, and invalid options', async () => {
  const fixture = await createFixture()
  const { cache, items, writeBehind } = startProcess(fixture)

  await expect(items.update(1, async () => {})).rejects.toThrow('use set')
  expect(() => cache.namespace('a', { writeBehind, save: async () => {} })).toThrow('cannot be used with writeBehind')
  expect(() => cache.namespace('a', { writeBehind: true as never })).toThrow('postgresJournal')
  expect(() => startProcess(fixture, { maxEntries: 0 })).toThrow('maxEntries')
})
