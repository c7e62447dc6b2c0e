// @module-tag servers
// How write-behind saves and deletes values on Postgres. Each cache saves only its own journal entries, and a key that
// is locked, hangs or is rejected blocks neither other keys nor the application.
import type { Pool, PoolClient } from 'pg'
import postgresJs from 'postgres4'
import { expect, it, onTestFinished } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import { systemClock } from '../../../src/core/clock.js'
import { type PostgresJournalOptions, postgresJournal } from '../../../src/stores/postgres/index.js'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { captureWarnings, hasNoEvent, isNotRepeatCount } from '../../core/capture-warnings.js'
import { createSkippingClock } from '../../servers/skipping-clock.js'
import { waitUntil } from '../../servers/waiting.js'
import { createPgPool } from '../../stores/postgres/clients.js'
import { Gate } from '../gate.js'
import { openCache, range } from '../helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../patterns/fixture.js'
import { openCacheWithCloseControl } from './close-timeout.js'

const createFixture = useServers()
/** An `everyMs` so long that only `close` saves. */
const ONLY_AT_CLOSE = 3_600_000
const LOCK_NOT_AVAILABLE = '55P03'

type Entries = readonly (readonly [number, number])[]
type JournalOptions = Partial<PostgresJournalOptions<number, number, PoolClient>>

async function upsert(tx: PoolClient, entries: Entries) {
  for (const entry of entries) {
    await tx.query('insert into items values ($1, $2) on conflict (id) do update set n = $2', [...entry])
  }
}

/** Opens a write-behind namespace for the `items` table. By default it saves every 20 ms. */
function openItems(cache: Pick<ReturnType<typeof createCache>, 'namespace'>, pool: Pool, options: JournalOptions = {}) {
  const writeBehind = postgresJournal(pool, {
    everyMs: 20,
    save: upsert,
    delete: (tx, ids) => tx.query('delete from items where id = any($1)', [ids]),
    ...options,
  })
  const load = async (id: number): Promise<number | undefined> =>
    (await pool.query('select n from items where id = $1', [id])).rows[0]?.n
  return cache.namespace('items', { ...NO_EXPIRY, load, writeBehind })
}

/** The row stays locked until the returned connection commits, or the test ends. */
async function lockRow({ pool }: CacheFixture, id: number): Promise<PoolClient> {
  const connection = await pool.connect()
  onTestFinished(() => connection.release(true))
  await connection.query(`begin; select from items where id = ${id} for update`)
  return connection
}

it.each(['prefix', 'schema', 'owner'])(
  "two caches that differ in their %s do not read, delete or save each other's journal entries",
  async (difference) => {
    captureWarnings()
    const fixture = await createFixture()
    await fixture.pool.query('create schema other; create table other.items (like items including all)')
    const otherPool =
      difference === 'schema' ? createPgPool(fixture.url, { options: '-c search_path=other' }) : fixture.pool
    onTestFinished(() => (otherPool === fixture.pool ? undefined : otherPool.end()))

    const cacheOptions = (prefix: string) =>
      difference === 'prefix' ? { store: redisCacheStore(fixture.client, { prefix }) } : {}
    const cache = openCache(cacheOptions("it's")) // the quote must be escaped in SQL
    const otherCache = openCache(cacheOptions('theirs'))
    const savedByOtherCache: unknown[] = []
    const save = async (_: unknown, entries: Entries) => savedByOtherCache.push(...entries)
    const otherItems = openItems(otherCache, otherPool, {
      save,
      coalesce: true,
      ...(difference === 'owner' && { owner: 'b' }),
    })
    const items = openItems(cache, fixture.pool, { everyMs: ONLY_AT_CLOSE })
    await Promise.all([items.set(1, 7), items.set(2, 7), items.set(3, 7)])

    // The other cache reads, deletes and overwrites one of these keys each.
    expect(await otherItems.get(1)).not.toBe(7)
    await otherItems.delete(3)
    await otherItems.set(2, 8)
    await otherCache.close()
    await cache.close()

    expect(await fixture.count('items where n = 7')).toBe(3)
    expect(savedByOtherCache).toEqual([[2, 8]])
  },
)

it('a journal entry of Holdfast 0.2, which has no owner, is read and saved', async () => {
  const fixture = await createFixture()
  const cache = fixture.openCache()
  const items = openItems(cache, fixture.pool, { everyMs: ONLY_AT_CLOSE })
  await items.set(1, 7)
  // Reduces the entry to its key and value.
  await fixture.pool.query(
    'update holdfast_journal set entry = format($$[%s,%s]$$, entry::json -> 0, entry::json -> 1)',
  )

  expect(await items.get(1)).toBe(7)

  await cache.close()
  expect(await fixture.load(1)).toBe(7)
})

it('unsaved entries of another prefix cause a warning at startup, and those of another owner once old', async () => {
  const fixture = await createFixture()
  const warnings = captureWarnings(hasNoEvent)
  // A cache in memory has no prefix, so the owner of its entry is "@public".
  await openItems(openCache(), fixture.pool, { everyMs: ONLY_AT_CLOSE }).set(1, 7)
  const openRedisCache = (options: JournalOptions) => {
    // Repeated warnings are suppressed per clock, so each cache gets its own.
    const cache = openCache({ store: redisCacheStore(fixture.client), clock: { ...systemClock } })
    openItems(cache, fixture.pool, options)
    return cache
  }

  await openRedisCache({ owner: 'other' }).close()
  expect(warnings).toEqual([])

  const cacheWithOtherPrefix = openRedisCache({ everyMs: ONLY_AT_CLOSE })
  const strandedWarning = expect.stringMatching(/^HOLDFAST_JOURNAL_STRANDED: .*"items".*owner: "@public"/)
  expect(await waitUntil('the warning', () => warnings[0])).toEqual(strandedWarning)
  await cacheWithOtherPrefix.close()

  // Backdates the entry's timestamp.
  await fixture.pool.query("update holdfast_journal set entry = regexp_replace(entry, ',[0-9]{13},', ',1000,')")
  await openRedisCache({ owner: 'other' }).close()
  expect(warnings).toEqual([strandedWarning, strandedWarning])

  // A cache with the owner that the warning names saves the entry.
  await openRedisCache({ owner: '@public' }).close()
  expect(await fixture.load(1)).toBe(7)
})

it('the lock timeout grows to 3 s for the retries of one locked row, but stays at 50 ms for a batch', async () => {
  const fixture = await createFixture()
  /** The batch size and the lock timeout of each call of `save`, as in '2: 50ms'. */
  const attempts: string[] = []
  const items = openItems(fixture.openCache(), fixture.pool, {
    async save(tx, entries) {
      attempts.push(`${entries.length}: ${(await tx.query('show lock_timeout')).rows[0].lock_timeout}`)
      if (!attempts.includes('1: 3s')) throw Object.assign(new Error('locked'), { code: LOCK_NOT_AVAILABLE })
      if (entries.length > 0) await upsert(tx, entries)
    },
  })

  await Promise.all([items.set(1, 1), items.set(2, 1)])
  await waitUntil('both values to be saved', async () => (await fixture.count('items where n = 1')) === 2)

  expect(attempts).toEqual(expect.arrayContaining(['2: 50ms', '1: 50ms', '1: 3s']))
  expect(attempts.filter((attempt) => attempt.startsWith('2') && attempt !== '2: 50ms')).toEqual([])
})

it('after the Redis client has quit, close still saves, and rejects only if a set could not invalidate', async () => {
  const fixture = await createFixture()
  const firstCache = fixture.openCache()
  const secondCache = createCache({ store: redisCacheStore(fixture.client) })
  await openItems(firstCache, fixture.pool, { everyMs: ONLY_AT_CLOSE }).set(1, 1)
  const secondItems = openItems(secondCache, fixture.pool, { everyMs: ONLY_AT_CLOSE, owner: 'second' })
  await fixture.client.quit()

  // The first cache loses only the precautionary invalidation that follows a save.
  await firstCache.close()
  expect(await fixture.load(1)).toBe(1)
  expect(firstCache.eventTypes().at(-1)).toBe('invalidations-lost')

  // The second cache loses the invalidation of the application's own write.
  await secondItems.set(2, 1)
  await expect(secondCache.close()).rejects.toThrow('undelivered')
})

it('a locked row blocks only its own key, causes a warning, and is saved once it is unlocked', async () => {
  const fixture = await createFixture()
  const warnings = captureWarnings(isNotRepeatCount)
  // With its own clock, the warning does not count as a repeat of an earlier test's.
  const cache = createCache({ clock: { ...systemClock } })
  onTestFinished(() => cache.close())
  const items = openItems(cache, fixture.pool)
  const lockHolder = await lockRow(fixture, 5)

  await Promise.all(range(10).map((id) => items.set(id, 1)))
  await waitUntil('the other keys to be saved', async () => (await fixture.count('items where n = 1')) === 9)
  expect(await waitUntil('the warning', () => warnings[0])).toMatch(
    /^HOLDFAST_SAVE_FAILED: .*key 5 of "items".*lock timeout/,
  )

  await lockHolder.query('commit')
  await waitUntil('the unlocked key to be saved', () => fixture.load(5))
})

it('close saves a row that is unlocked in time, and reports save-failed for a row that stays locked', async () => {
  const fixture = await createFixture()
  const cache = openCacheWithCloseControl(fixture)
  const items = openItems(cache, fixture.pool, { everyMs: ONLY_AT_CLOSE })
  const briefLockHolder = await lockRow(fixture, 1)
  await lockRow(fixture, 2)
  await Promise.all(range(4).map((id) => items.set(id, 1)))

  // Once key 3 is saved, close has run into both locks. Only row 1 is unlocked before close times out.
  const closing = cache.close()
  await waitUntil('key 3 to be saved', () => fixture.load(3))
  await briefLockHolder.query('commit')
  await waitUntil('the unlocked key to be saved', () => fixture.load(1))
  await cache.expireCloseTimeout()
  await closing

  expect(await fixture.load(1)).toBe(1)
  expect(await fixture.count('holdfast_journal')).toBe(1)
  expect(cache.events).toContainEqual(expect.objectContaining({ type: 'save-failed', key: 2 }))
})

// `save` locks row 2. The application's statement then locks row 1 and waits for row 2, before `save` needs row 1.
it("if save and the application wait for each other's rows, save gives up before Postgres finds a deadlock", async () => {
  const fixture = await createFixture()
  let applicationStatement: Promise<unknown> | undefined
  const items = openItems(fixture.openCache(), fixture.pool, {
    async save(tx, entries) {
      for (const entry of entries) {
        await upsert(tx, [entry])
        if (applicationStatement !== undefined) continue
        // The longer deadlock_timeout keeps this statement's own deadlock check out of the short wait of `save`.
        applicationStatement = fixture.pool.query("set deadlock_timeout = '3s'; update items set n = n")
        await waitUntil('the statement to wait', () => fixture.count('pg_locks where not granted'))
      }
    },
  })

  await Promise.all([items.set(2, 1), items.set(1, 1)])
  await waitUntil('both values to be saved', async () => (await fixture.count('items where n = 1')) === 2)

  await expect(applicationStatement).resolves.toBeDefined()
  expect(await fixture.count('pg_stat_database where datname = current_database() and deadlocks > 0')).toBe(0)
})

it.each(['pg', 'postgres.js'])(
  'with %s, a hung save blocks only its own key, and cannot write after its timeout',
  async (driver) => {
    const fixture = await createFixture()
    const clock = createSkippingClock()
    const saveTimeoutMs = 20_000
    const cache = openCache({ clock, store: redisCacheStore(fixture.client, { prefix: fixture.prefix }) })
    const staleWriteGate = new Gate()
    const sql = postgresJs(fixture.url)
    onTestFinished(() => sql.end({ timeout: 1 }))

    const staleWrites: Promise<unknown>[] = []
    let attemptsWithKey13 = 0
    const writeBehind = postgresJournal((driver === 'pg' ? fixture.pool : sql) as Pool, {
      everyMs: 20,
      saveTimeoutMs,
      async save(tx, entries: Entries) {
        const query = async (text: string) =>
          driver === 'pg' ? tx.query(text) : (tx as never as typeof sql).unsafe(text)
        // Key 13 hangs twice: in its batch, and then alone. Each hung call writes to its `tx` when the gate opens.
        if (entries.some(([id]) => id === 13) && ++attemptsWithKey13 <= 2) {
          staleWrites.push(
            staleWriteGate.wait().then(() =>
              query('update items set n = 99').then(
                () => 'written',
                () => 'refused',
              ),
            ),
          )
          clock.skip(saveTimeoutMs)
          await new Promise(() => {})
        }
        for (const [id, n] of entries) await query(`update items set n = ${n} where id = ${id}`)
      },
    })
    const items = cache.namespace('items', { writeBehind })

    await Promise.all(range(16).map((id) => items.set(id, 1)))
    await waitUntil('the other keys to be saved', async () => (await fixture.count('items where n = 1')) >= 15)
    expect(cache.events).toMatchObject([{ key: 13, cause: { message: expect.stringContaining('saveTimeoutMs') } }])

    staleWriteGate.open()
    expect(await Promise.all(staleWrites)).toEqual(['refused', 'refused'])
    await cache.close()
  },
)

it('if save hangs, close times out, reports save-failed, and leaves the value in the journal', async () => {
  const fixture = await createFixture()
  const cache = openCacheWithCloseControl(fixture)
  const saveGate = new Gate()
  await openItems(cache, fixture.pool, { saveTimeoutMs: 3_600_000, save: saveGate.wait }).set(1, 1)
  await saveGate.reached

  await Promise.all([cache.close(), cache.expireCloseTimeout()])

  expect(cache.events[0]).toMatchObject({ type: 'save-failed', cause: { message: expect.stringContaining('close()') } })
  expect(await fixture.count('holdfast_journal')).toBe(1)
})

it('delete overrides earlier values, even one that is being saved, and a later set overrides delete', async () => {
  const fixture = await createFixture()
  const saveGate = new Gate()
  const cache = fixture.openCache()
  onTestFinished(() => saveGate.open())
  const otherProcessItems = openItems(fixture.openCache(), fixture.pool, {
    save: (tx, entries) => saveGate.wait().then(() => upsert(tx, entries)),
  })
  const items = openItems(cache, fixture.pool, { everyMs: ONLY_AT_CLOSE })

  // The other process stops in the middle of saving key 100, so the delete has to wait for the journal's lock.
  await otherProcessItems.set(100, 1)
  await saveGate.reached
  const writes = Promise.all([items.set(2, 1), items.set(3, 1), items.delete([100, 2, 3]), items.set(3, 2)])
  await waitUntil('the delete to wait', () => fixture.count("pg_locks where locktype = 'advisory' and not granted"))
  saveGate.open()
  await writes
  expect(await otherProcessItems.getMany([100, 2, 3])).toEqual([undefined, undefined, 2])

  await cache.close()
  expect(await fixture.load(100)).toBeUndefined()
  expect(await fixture.load(2)).toBeUndefined()
  expect(await fixture.load(3)).toBe(2)
})

it('many deletes that wait for a running save use only one connection of the pool', async () => {
  const fixture = await createFixture()
  const saveGate = new Gate()
  const items = openItems(fixture.openCache(), fixture.pool, { save: saveGate.wait, saveTimeoutMs: 60_000 })
  await items.set(100, 1)
  await saveGate.reached

  const deletes = Promise.all(range(30).map((id) => items.delete(id)))
  const countWaitingConnections = () => fixture.count("pg_locks where locktype = 'advisory' and not granted")
  await waitUntil('a delete to wait', countWaitingConnections)
  expect(await countWaitingConnections()).toBe(1)

  saveGate.open()
  await deletes
})

it('a failed delete keeps the unsaved value, and a delete of a locked row lets other keys be saved', async () => {
  const fixture = await createFixture()
  const items = openItems(fixture.openCache(), fixture.pool, { saveTimeoutMs: 60_000 })
  const lockHolder = await lockRow(fixture, 1)
  await items.set(1, 5) // stays in the journal, because its row is locked

  const itemsWithFailingDelete = openItems(fixture.openCache(), fixture.pool, {
    delete: () => Promise.reject(new Error('refused')),
  })
  await expect(itemsWithFailingDelete.delete(1)).rejects.toThrow('refused')
  expect(await items.get(1)).toBe(5)

  const deleting = items.delete(1)
  await items.set(2, 1)
  await waitUntil('key 2 to be saved', () => fixture.load(2))

  await lockHolder.query('commit')
  await deleting
  expect(await items.get(1)).toBeUndefined()
})

it('a delete of no keys does not call the delete function', async () => {
  const fixture = await createFixture()
  const items = openItems(fixture.openCache(), fixture.pool, { delete: () => Promise.reject(new Error('called')) })

  await expect(items.delete([])).resolves.toBeUndefined()
})

it('a delete that hangs rejects after saveTimeoutMs', async () => {
  const fixture = await createFixture()
  const clock = new VirtualClock()
  const deleteGate = new Gate()
  const options = { everyMs: ONLY_AT_CLOSE, saveTimeoutMs: 60_000, delete: deleteGate.wait }

  const deleting = openItems(openCache({ clock }), fixture.pool, options)
    .delete(1)
    .catch((error) => error)
  await deleteGate.reached
  await clock.advance(60_000)
  deleteGate.open()

  expect(await deleting).toMatchObject({ code: 'STORE_ERROR', message: expect.stringContaining('60000 ms') })
})

it('delete rejects, and names the missing option, without a delete function or without writeBehind', async () => {
  const fixture = await createFixture()
  const writeBehind = postgresJournal(fixture.pool, { save: upsert })

  await expect(openCache().namespace('a', { writeBehind }).delete(1)).rejects.toThrow(
    'pass delete(tx, keys) to postgresJournal',
  )
  await expect(openCache().namespace('a').delete(1)).rejects.toThrow('needs writeBehind')
})

it('invalidate keeps an unsaved value, and a row that was deleted with SQL is missing only after the save', async () => {
  const fixture = await createFixture()
  const writerCache = fixture.openCache()
  // Unlike `upsert`, this does not bring a deleted row back.
  const save: JournalOptions['save'] = async (tx, entries) => {
    for (const entry of entries) await tx.query('update items set n = $2 where id = $1', [...entry])
  }
  const readerCache = fixture.openCache()
  const writer = openItems(writerCache, fixture.pool, { save, everyMs: ONLY_AT_CLOSE })
  const reader = openItems(readerCache, fixture.pool, { save, everyMs: ONLY_AT_CLOSE })
  await Promise.all([writer.set(1, 1), writer.set(2, 1)])

  await fixture.pool.query('delete from items where id = 1')
  await writer.invalidate([1, 2])
  expect(await reader.getMany([1, 2])).toEqual([1, 1])

  await writerCache.close()
  expect(await reader.getMany([1, 2])).toEqual([undefined, 1])
})

it.each([[[1]], [[1, 2]]])(
  'if the database rejects the keys %j, deleting key 1 from the journal also removes its value from the cache',
  async (ids) => {
    const fixture = await createFixture()
    const cache = fixture.openCache()
    const items = openItems(cache, fixture.pool)
    // A check constraint of the table rejects negative values.
    for (const id of ids) await items.set(id, -id)
    await waitUntil('the save to fail', () => cache.events[0])
    expect(await items.get(1)).toBe(-1)

    await fixture.pool.query("delete from holdfast_journal where entry like '%-1%'")

    await waitUntil("the cache to return the row's value", async () => (await items.get(1)) === 0)
  },
)
