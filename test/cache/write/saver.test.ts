// The journal belongs to one cache, and trouble with one key holds up neither other keys nor the application.
import type { Pool, PoolClient } from 'pg'
import postgresJs from 'postgres'
import { expect, it, onTestFinished } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import { systemClock } from '../../../src/core/clock.js'
import { type PostgresJournalOptions, postgresJournal } from '../../../src/stores/postgres/index.js'
import { redisCacheStore } from '../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { createSkippingClock } from '../../servers/skipping-clock.js'
import { waitUntil } from '../../servers/waiting.js'
import { createPgPool } from '../../stores/postgres/clients.js'
import { Gate } from '../gate.js'
import { openCache, range } from '../helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../patterns/fixture.js'
import { openCacheWithCloseControl } from './close-timeout.js'

const newWorld = useServers()
const AT_CLOSE = 3_600_000

type Entries = readonly (readonly [number, number])[]
type Options = Partial<PostgresJournalOptions<number, number, PoolClient>>

async function upsert(tx: PoolClient, entries: Entries) {
  for (const entry of entries) {
    await tx.query('insert into items values ($1, $2) on conflict (id) do update set n = $2', [...entry])
  }
}

function itemsOf(cache: Pick<ReturnType<typeof createCache>, 'namespace'>, pool: Pool, options: Options = {}) {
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

async function lockRow({ pool }: CacheFixture, id: number): Promise<PoolClient> {
  const connection = await pool.connect()
  onTestFinished(() => connection.release(true))
  await connection.query(`begin; select from items where id = ${id} for update`)
  return connection
}

it.each(['prefix', 'schema', 'owner'])(
  'two caches that differ in their %s keep their entries apart',
  async (difference) => {
    captureWarnings()
    const world = await newWorld()
    await world.pool.query('create schema other; create table other.items (like items including all)')
    const otherPool =
      difference === 'schema' ? createPgPool(world.url, { options: '-c search_path=other' }) : world.pool
    onTestFinished(() => (otherPool === world.pool ? undefined : otherPool.end()))
    const store = (prefix: string) =>
      difference === 'prefix' ? { store: redisCacheStore(world.client, { prefix }) } : {}
    const [ours, theirs] = [openCache(store("it's")), openCache(store('theirs'))]
    const savedByThem: unknown[] = []
    const save = async (_: unknown, entries: Entries) => savedByThem.push(...entries)
    const their = itemsOf(theirs, otherPool, { save, coalesce: true, ...(difference === 'owner' && { owner: 'b' }) })
    const our = itemsOf(ours, world.pool, { everyMs: AT_CLOSE })
    await Promise.all([our.set(1, 7), our.set(2, 7), our.set(3, 7)])
    expect(await their.get(1)).not.toBe(7)
    await their.delete(3)
    await their.set(2, 8)
    await theirs.close()
    await ours.close()
    expect([savedByThem, await world.count('items where n = 7')]).toEqual([[[2, 8]], 3])
  },
)

it('an entry of version 0.2, which has no owner, is read and saved', async () => {
  const world = await newWorld()
  const cache = world.openCache()
  const items = itemsOf(cache, world.pool, { everyMs: AT_CLOSE })
  await items.set(1, 7)
  await world.pool.query('update holdfast_journal set entry = format($$[%s,%s]$$, entry::json -> 0, entry::json -> 1)')
  expect(await items.get(1)).toBe(7)
  await cache.close()
  expect(await world.load(1)).toBe(7)
})

it('entries of another prefix are reported at the start, and those of another owner when they are old', async () => {
  const [world, printed] = [await newWorld(), captureWarnings()]
  await itemsOf(openCache(), world.pool, { everyMs: AT_CLOSE }).set(1, 7)
  const openWith = (options: Options) => {
    const cache = openCache({ store: redisCacheStore(world.client), clock: { ...systemClock } })
    itemsOf(cache, world.pool, options)
    return cache
  }
  await openWith({ owner: 'other' }).close()
  expect(printed).toEqual([])
  const next = openWith({ everyMs: AT_CLOSE })
  const warning = expect.stringMatching(/^HOLDFAST_JOURNAL_STRANDED: .*"items".*owner: "@public"/)
  expect(await waitUntil('the warning', () => printed[0])).toEqual(warning)
  await next.close()
  await world.pool.query("update holdfast_journal set entry = regexp_replace(entry, ',[0-9]{13},', ',1000,')")
  await openWith({ owner: 'other' }).close()
  expect(printed).toEqual([warning, warning])
  await openWith({ owner: '@public' }).close()
  expect(await world.load(1)).toBe(7)
})

it('each retry of a locked row waits longer for it, and a batch waits only briefly', async () => {
  const world = await newWorld()
  const timeouts: string[] = []
  const items = itemsOf(world.openCache(), world.pool, {
    async save(tx, entries) {
      timeouts.push(`${entries.length}: ${(await tx.query('show lock_timeout')).rows[0].lock_timeout}`)
      if (!timeouts.includes('1: 3s')) throw Object.assign(new Error('locked'), { code: '55P03' })
      if (entries.length > 0) await upsert(tx, entries)
    },
  })
  await Promise.all([items.set(1, 1), items.set(2, 1)])
  await waitUntil('both values', async () => (await world.count('items where n = 1')) === 2)
  expect(timeouts).toEqual(expect.arrayContaining(['2: 50ms', '1: 50ms', '1: 3s']))
  expect(timeouts.filter((one) => one.startsWith('2') && one !== '2: 50ms')).toEqual([])
})

it('after the Redis client has quit, close saves and resolves, unless an invalidation of the application is lost', async () => {
  const world = await newWorld()
  const [first, second] = [world.openCache(), createCache({ store: redisCacheStore(world.client), onEvent() {} })]
  await itemsOf(first, world.pool, { everyMs: AT_CLOSE }).set(1, 1)
  const items = itemsOf(second, world.pool, { everyMs: AT_CLOSE, owner: 'second' })
  await world.client.quit()
  await first.close()
  expect([await world.load(1), first.eventTypes().at(-1)]).toEqual([1, 'invalidations-lost'])
  await items.set(2, 1)
  await expect(second.close()).rejects.toThrow('undelivered')
})

it('a locked row holds up its own key only, is printed, and is saved after its lock', async () => {
  const [world, printed] = [await newWorld(), captureWarnings()]
  const cache = createCache()
  onTestFinished(() => cache.close())
  const [items, lock] = [itemsOf(cache, world.pool), await lockRow(world, 5)]
  await Promise.all(range(10).map((id) => items.set(id, 1)))
  await waitUntil('the other keys', async () => (await world.count('items where n = 1')) === 9)
  expect(await waitUntil('the warning', () => printed[0])).toMatch(
    /^HOLDFAST_SAVE_FAILED: .*key 5 of "items".*lock timeout/,
  )
  await lock.query('commit')
  await waitUntil('the locked key', () => world.load(5))
})

it('close saves a row whose lock ends in time, and ends and reports behind a lock that lasts', async () => {
  const world = await newWorld()
  const cache = openCacheWithCloseControl(world)
  const items = itemsOf(cache, world.pool, { everyMs: AT_CLOSE })
  const [brief] = [await lockRow(world, 1), await lockRow(world, 2)]
  await Promise.all(range(4).map((id) => items.set(id, 1)))
  const closing = cache.close()
  await waitUntil('the key behind the locked rows', () => world.load(3))
  await brief.query('commit')
  await waitUntil('the row whose lock has ended', () => world.load(1))
  await cache.expireCloseTimeout()
  await closing
  expect([await world.load(1), await world.count('holdfast_journal')]).toEqual([1, 1])
  expect(cache.events).toContainEqual(expect.objectContaining({ type: 'save-failed', key: 2 }))
})

it('in a lock conflict with a statement of the application, save yields', async () => {
  const world = await newWorld()
  let statement: Promise<unknown> | undefined
  const items = itemsOf(world.openCache(), world.pool, {
    async save(tx, entries) {
      for (const entry of entries) {
        await upsert(tx, [entry])
        if (statement !== undefined) continue
        statement = world.pool.query("set deadlock_timeout = '3s'; update items set n = n")
        await waitUntil('the statement waits', () => world.count('pg_locks where not granted'))
      }
    },
  })
  await Promise.all([items.set(2, 1), items.set(1, 1)])
  await waitUntil('both values', async () => (await world.count('items where n = 1')) === 2)
  await expect(statement).resolves.toBeDefined()
  expect(await world.count('pg_stat_database where datname = current_database() and deadlocks > 0')).toBe(0)
})

it.each(['pg', 'postgres.js'])(
  'with %s, a hung save holds up its own key only, and cannot write later',
  async (kind) => {
    const world = await newWorld()
    const [clock, saveTimeoutMs] = [createSkippingClock(), 20_000]
    const cache = openCache({ clock, store: redisCacheStore(world.client, { prefix: world.prefix }) })
    const [gate, sql] = [new Gate(), postgresJs(world.url)]
    onTestFinished(() => sql.end({ timeout: 1 }))
    const lateWrites: Promise<unknown>[] = []
    let hangs = 0
    const writeBehind = postgresJournal((kind === 'pg' ? world.pool : sql) as Pool, {
      everyMs: 20,
      saveTimeoutMs,
      async save(tx, entries: Entries) {
        const run = async (text: string) => (kind === 'pg' ? tx.query(text) : (tx as never as typeof sql).unsafe(text))
        if (entries.some(([id]) => id === 13) && ++hangs <= 2) {
          lateWrites.push(
            gate.wait().then(() =>
              run('update items set n = 99').then(
                () => 'written',
                () => 'refused',
              ),
            ),
          )
          clock.skip(saveTimeoutMs)
          await new Promise(() => {})
        }
        for (const [id, n] of entries) await run(`update items set n = ${n} where id = ${id}`)
      },
    })
    const items = cache.namespace('items', { writeBehind })
    await Promise.all(range(16).map((id) => items.set(id, 1)))
    await waitUntil('the other keys', async () => (await world.count('items where n = 1')) >= 15)
    expect(cache.events).toMatchObject([{ key: 13, cause: { message: expect.stringContaining('saveTimeoutMs') } }])
    gate.open()
    expect(await Promise.all(lateWrites)).toEqual(['refused', 'refused'])
    await cache.close()
  },
)

it('close ends while save hangs, reports it, and leaves the value in the journal', async () => {
  const world = await newWorld()
  const [cache, gate] = [openCacheWithCloseControl(world), new Gate()]
  await itemsOf(cache, world.pool, { saveTimeoutMs: AT_CLOSE, save: gate.wait }).set(1, 1)
  await gate.reached
  await Promise.all([cache.close(), cache.expireCloseTimeout()])
  expect(cache.events[0]).toMatchObject({ type: 'save-failed', cause: { message: expect.stringContaining('close()') } })
  expect(await world.count('holdfast_journal')).toBe(1)
})

it('delete wins over earlier values, also one that is being saved, and a later set wins over delete', async () => {
  const world = await newWorld()
  const [gate, cache] = [new Gate(), world.openCache()]
  onTestFinished(() => gate.open())
  const saving = itemsOf(world.openCache(), world.pool, { save: (tx, all) => gate.wait().then(() => upsert(tx, all)) })
  const items = itemsOf(cache, world.pool, { everyMs: AT_CLOSE })
  await saving.set(100, 1)
  await gate.reached
  const writes = Promise.all([items.set(2, 1), items.set(3, 1), items.delete([100, 2, 3]), items.set(3, 2)])
  await waitUntil('delete waits', () => world.count("pg_locks where locktype = 'advisory' and not granted"))
  gate.open()
  await writes
  expect(await saving.getMany([100, 2, 3])).toEqual([undefined, undefined, 2])
  await cache.close()
  expect([await world.load(100), await world.load(2), await world.load(3)]).toEqual([undefined, undefined, 2])
})

it('deletes that wait for a running batch leave the pool to the application', async () => {
  const world = await newWorld()
  const gate = new Gate()
  const items = itemsOf(world.openCache(), world.pool, { save: gate.wait, saveTimeoutMs: 60_000 })
  await items.set(100, 1)
  await gate.reached
  const deletes = Promise.all(range(30).map((id) => items.delete(id)))
  const waiting = () => world.count("pg_locks where locktype = 'advisory' and not granted")
  await waitUntil('a delete waits', waiting)
  expect(await waiting()).toBe(1)
  gate.open()
  await deletes
})

it('a delete behind a row lock lets other keys be saved, and a failed delete keeps the unsaved value', async () => {
  const world = await newWorld()
  const [items, lock] = [itemsOf(world.openCache(), world.pool, { saveTimeoutMs: 60_000 }), await lockRow(world, 1)]
  await items.set(1, 5)
  const failing = itemsOf(world.openCache(), world.pool, { delete: () => Promise.reject(new Error('refused')) })
  await expect(failing.delete(1)).rejects.toThrow('refused')
  expect(await items.get(1)).toBe(5)
  const deleting = items.delete(1)
  await items.set(2, 1)
  await waitUntil('the other key', () => world.load(2))
  await lock.query('commit')
  await deleting
  expect(await items.get(1)).toBeUndefined()
})

it('a delete of no keys does not call the delete function', async () => {
  const world = await newWorld()
  const items = itemsOf(world.openCache(), world.pool, { delete: () => Promise.reject(new Error('called')) })
  await expect(items.delete([])).resolves.toBeUndefined()
})

it('a delete that hangs rejects after saveTimeoutMs', async () => {
  const [world, clock, gate] = [await newWorld(), new VirtualClock(), new Gate()]
  const options = { everyMs: AT_CLOSE, saveTimeoutMs: 60_000, delete: gate.wait }
  const deleting = itemsOf(openCache({ clock }), world.pool, options)
    .delete(1)
    .catch((error) => error)
  await gate.reached
  await clock.advance(60_000)
  gate.open()
  expect(await deleting).toMatchObject({ code: 'STORE_ERROR', message: expect.stringContaining('60000 ms') })
})

it('delete names what it needs', async () => {
  const world = await newWorld()
  const writeBehind = postgresJournal(world.pool, { save: upsert })
  await expect(openCache().namespace('a', { writeBehind }).delete(1)).rejects.toThrow(
    'pass delete(tx, keys) to postgresJournal',
  )
  await expect(openCache().namespace('a').delete(1)).rejects.toThrow('needs writeBehind')
})

it('invalidate keeps an unsaved value, and after the save a deleted row is not found', async () => {
  const world = await newWorld()
  const cache = world.openCache()
  const save: Options['save'] = async (tx, all) => {
    for (const entry of all) await tx.query('update items set n = $2 where id = $1', [...entry])
  }
  const [writer, reader] = [cache, world.openCache()].map((one) =>
    itemsOf(one, world.pool, { save, everyMs: AT_CLOSE }),
  )
  await Promise.all([writer?.set(1, 1), writer?.set(2, 1)])
  await world.pool.query('delete from items where id = 1')
  await writer?.invalidate([1, 2])
  expect(await reader?.getMany([1, 2])).toEqual([1, 1])
  await cache.close()
  expect(await reader?.getMany([1, 2])).toEqual([undefined, 1])
})

it.each([[[1]], [[1, 2]]])(
  'of the refused keys %j, one that is deleted from the journal leaves the cache',
  async (ids) => {
    const world = await newWorld()
    const cache = world.openCache()
    const items = itemsOf(cache, world.pool)
    for (const id of ids) await items.set(id, -id)
    await waitUntil('the refusal', () => cache.events[0])
    expect(await items.get(1)).toBe(-1)
    await world.pool.query("delete from holdfast_journal where entry like '%-1%'")
    await waitUntil('the row', async () => (await items.get(1)) === 0)
  },
)
