import { Cluster } from 'ioredis5'
import postgresJs from 'postgres'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import type { ChangedRow } from '../../../../src/cache/index.js'
import { postgresChanges } from '../../../../src/stores/postgres/index.js'
import { redisCacheStore } from '../../../../src/stores/redis/index.js'
import { openCache, range } from '../../../cache/helpers.js'
import { type CacheFixture, NO_EXPIRY, useServers } from '../../../cache/patterns/fixture.js'
import { SOAK } from '../../../runner/soak.js'
import { RedisCluster, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'

const newWorld = useServers()

async function following(
  world: CacheFixture,
  from: 'triggers' | 'replication' = 'triggers',
  cache = world.openCache(),
) {
  const items = cache.namespace('items', { ...NO_EXPIRY, load: world.load })
  const source = postgresChanges(world.pool, { from })
  const follower = await cache.follow(source, { items: (row) => items.invalidate(row.id) })
  return {
    cache,
    items,
    follower,
    log: await (source as ChangeSourceBackend).open(['items']),
    until: (id: number, n?: number) => waitUntil(`item ${id} is ${n}`, async () => (await items.get(id)) === n),
  }
}

/** A read of a slot returns no changes if the server needs more than a second to decode them. */
const nextBatch = (log: Awaited<ReturnType<ChangeSourceBackend['open']>>, position: string) =>
  waitUntil('a batch', async () => {
    const batch = await log.read(position)
    return batch?.changes.length ? batch : undefined
  })

describe.each(['triggers', 'replication'] as const)('postgresChanges from %s', (from) => {
  it('invalidates inserted, updated and deleted rows, keeps the others, and clears after TRUNCATE', async () => {
    const world = await newWorld()
    const { items, until, cache } = await following(world, from)
    await items.getMany([1, 2, 3, 100])
    await world.pool.query(
      'insert into items values (100, 7); update items set n = 1 where id = 1; delete from items where id = 2',
    )
    await Promise.all([until(100, 7), until(1, 1), until(2, undefined)])
    expect(await items.get(3, () => -1)).toBe(0)
    await world.pool.query('truncate items')
    await until(3, undefined)
    expect(cache.events).toEqual([])
  })

  it('passes old and new rows exactly, for any table name and through postgres.js', async () => {
    const world = await newWorld()
    const sql = postgresJs(world.url, { transform: postgresJs.camel })
    onTestFinished(() => sql.end({ timeout: 1 }))
    const table = `"My app"."it's ""$holdfast$ \\"`
    await world.pool.query(`create schema "My app";
      create table ${table} (id bigint, org_id int, ok boolean, tags jsonb, price float8, note text);
      alter table ${table} alter note set storage external`)
    const rows: ChangedRow[] = []
    const changes = postgresChanges(sql, { from, schema: "o'wn", table: 'Chan"ges' })
    await world.openCache().follow(changes, { 'My app.it\'s "$holdfast$ \\': (row) => rows.push(row) })
    const note = '"\n😀 12345678901234567890\\'.repeat(60_000)
    await world.pool.query(`insert into ${table} values (9007199254740993, 7, true, '["a"]', 'NaN', $1)`, [note])
    await world.pool.query(`update ${table} set org_id = null`)
    await waitUntil('three rows', () => rows.length === 3)
    const row = { id: '9007199254740993', org_id: 7, ok: true, tags: ['a'], price: 'NaN', note: true }
    expect(rows.map((one) => ({ ...one, note: one.note === note }))).toEqual([row, row, { ...row, org_id: null }])
  })

  it('neither waits for an open transaction nor skips it when it commits late', async () => {
    const world = await newWorld()
    const { items, until } = await following(world, from)
    await items.getMany([1, 2])
    const slow = await world.pool.connect()
    onTestFinished(() => slow.release(true))
    await slow.query('begin; update items set n = 1 where id = 1')
    await world.pool.query('update items set n = 2 where id = 2')
    await until(2, 2)
    expect(await items.get(1)).toBe(0)
    await slow.query('commit')
    await until(1, 1)
  })

  it('repeats the lost invalidations, and only those, after the keys in Redis are restored from an older backup', async () => {
    const world = await newWorld()
    const { items, until } = await following(world, from)
    await items.getMany([1, 2])
    // A restart of Redis would clear the whole cache.
    const keys = await world.client.keys(`${world.programArguments[2]}{*`)
    const backup = (await world.client.mget(keys)).flatMap((text, i) => (text === null ? [] : [String(keys[i]), text]))
    await world.pool.query('update items set n = 1 where id = 1')
    await until(1, 1)
    await world.client.mset(backup)
    await waitUntil('a hit from the backup', async () => (await items.get(2, () => -1)) === 0)
    await until(1, 1)
    expect(await items.get(2, () => -1)).toBe(0)
  })

  it('reaches each of several caches that have no store in common', async () => {
    const world = await newWorld()
    const all = await Promise.all(range(3).map(() => following(world, from, openCache())))
    for (const n of [1, 2, 3]) {
      await world.pool.query(`update items set n = ${n}`)
      await Promise.all(all.map(({ until }) => until(1, n)))
    }
    expect(all.flatMap(({ cache }) => cache.events)).toEqual([])
  })

  it('delivers every row of a large backlog in small batches', { timeout: 600_000 }, async () => {
    const world = await newWorld()
    const log = await (postgresChanges(world.pool, { from }) as ChangeSourceBackend).open(['items'])
    let position = await log.end()
    const total = SOAK ? 1_000_000 : 52_000
    await world.pool.query(`insert into items select generate_series(100, ${total - 1})`)
    await world.pool.query(`insert into items values (${total})`)
    const read = (at: string) => (from === 'triggers' ? log.read(at) : nextBatch(log, at))
    for (let next = 100; next <= total; ) {
      const { changes = [], position: after = '' } = (await read(position)) ?? {}
      expect(changes.length).toSatisfy((length: number) => length > 0 && length <= 500)
      expect(changes.filter(({ row }) => row?.id !== next++)).toEqual([])
      position = after
    }
  })

  it('clears the cache and follows again after a migration has replaced the table', async () => {
    const world = await newWorld()
    const { items, until, log } = await following(world, from)
    await items.get(1)
    await world.pool.query('drop table items; create table items as select 1 as id, 5 as n')
    await log.maintain()
    await until(1, 5)
    await world.pool.query('update items set n = 6')
    await until(1, 6)
  })
})

describe('logical replication', () => {
  it('holds a change back while its commit waits for a synchronous standby', async () => {
    const world = await newWorld()
    // Only the writer waits, so that the follower's own commits cannot hide a missing check.
    const pool = createPgPool(world.url, { options: '-c synchronous_commit=local' })
    onTestFinished(() => pool.end())
    const log = await (postgresChanges(pool, { from: 'replication' }) as ChangeSourceBackend).open(['items'])
    const position = await log.end()
    const setStandby = async (name: string) => {
      await world.postgres.sql(`alter system set synchronous_standby_names = '${name}'`)
      await world.postgres.sql('select pg_reload_conf()')
    }
    onTestFinished(() => setStandby(''))
    await setStandby('absent')
    const waiting = () => world.count("pg_stat_activity where wait_event = 'SyncRep'")
    let probe: Promise<unknown> | undefined
    await waitUntil('commits wait', () => {
      probe ??= world.pool.query('insert into saved default values').then(() => (probe = undefined))
      return waiting()
    })
    const writing = world.pool.query('update items set n = 1 where id = 1')
    await waitUntil('the update waits', async () => (await waiting()) === 2)
    await expect(nextBatch(log, position)).rejects.toThrow('not visible yet')
    await setStandby('')
    await writing
    expect((await nextBatch(log, position)).changes.map(({ row }) => row?.n)).toEqual([0, 1])
  })

  it('replaces a lost slot and clears the cache', async () => {
    const world = await newWorld()
    const { items, follower } = await following(world, 'replication')
    await items.get(1)
    await follower.close()
    await waitUntil('a free slot', () =>
      world.count('pg_replication_slots where database = current_database() and not active'),
    )
    await world.pool.query(
      'select pg_drop_replication_slot(slot_name) from pg_replication_slots where database = current_database()',
    )
    await world.pool.query('update items set n = 1')
    await (await following(world, 'replication')).until(1, 1)
  })

  it('replaces a slot whose log the server has deleted', async ({ skip }) => {
    const world = await newWorld()
    skip(!(await world.postgres.isAtLeast(13)), 'max_slot_wal_keep_size is new in Postgres 13')
    const { items, follower } = await following(world, 'replication')
    await items.get(1)
    await follower.close()
    await world.pool.query('alter system set max_slot_wal_keep_size = 0')
    await waitUntil('the slot is lost', async () => {
      await world.pool.query('update items set n = 1; select pg_reload_conf(), pg_switch_wal(); checkpoint')
      return world.count("pg_replication_slots where database = current_database() and wal_status = 'lost'")
    })
    await world.pool.query('alter system reset max_slot_wal_keep_size')
    await world.pool.query('select pg_reload_conf()')
    await (await following(world, 'replication')).until(1, 1)
  })

  it('leaves a table with a generated column writable, and refuses one whose updates it would break', async () => {
    const world = await newWorld()
    await world.pool.query('alter table items add twice int generated always as (2 * n) stored')
    // Earlier versions have no column lists.
    if (await world.postgres.isAtLeast(15)) {
      await world.pool.query('create publication partial for table items (id, n)')
      await expect(following(world, 'replication')).rejects.toThrow('column list')
      await world.pool.query('drop publication partial')
    }
    const { until } = await following(world, 'replication')
    await until(1, 0)
    await world.pool.query('update items set n = 1')
    await until(1, 1)
  })

  it('moves the slot past the changes of other tables, so that the server can delete its log', async () => {
    const world = await newWorld()
    await following(world, 'replication')
    const { rows } = await world.pool.query(
      'insert into saved default values returning pg_current_wal_insert_lsn() as lsn',
    )
    const moved = `pg_replication_slots where database = current_database() and confirmed_flush_lsn > '${rows[0].lsn}'`
    await waitUntil('the slot has moved', () => world.count(moved))
  })
})

describe('the position of a follower', () => {
  it('stays behind when Redis goes back to a backup in the middle of a batch', async () => {
    const world = await newWorld()
    const cache = world.openCache()
    const items = cache.namespace('items', { ...NO_EXPIRY, load: world.load })
    let backup: [string, string][] = []
    await cache.follow(postgresChanges(world.pool), {
      async items(row) {
        if (row.id === 2 && backup.length > 0) await world.client.mset(backup.splice(0).flat())
        await items.invalidate(row.id)
      },
    })
    await items.getMany([1, 2])
    const keys = await world.client.keys(`${world.programArguments[2]}{*`)
    backup = (await world.client.mget(keys)).map((text, i) => [String(keys[i]), String(text)])
    for (const id of [1, 2]) {
      await world.pool.query(`update items set n = 1 where id = ${id}`)
      await waitUntil('the new value', () => items.get(id))
    }
    await waitUntil('the first change is repeated', () => items.get(1))
  })

  it('survives the pruning of old batches if it is current, and clears the cache if it is not', async () => {
    const world = await newWorld()
    const { items, follower, log } = await following(world)
    await items.get(1)
    await follower.close()
    await world.pool.query('update holdfast_changes_log set at_us = 1 where number > 0')
    await world.pool.query('update items set n = 1; update holdfast_changes set at_us = 2')
    const current = await log.end()
    await world.pool.query('update items set n = 1 where id = 2')
    await log.end()
    await log.maintain()
    expect(await world.count('holdfast_changes_log where number > 0')).toBe(2)
    expect((await log.read(current))?.changes).toHaveLength(2)
    const later = await following(world)
    expect([await later.items.get(1), later.cache.eventTypes()]).toEqual([1, ['changes-lost']])
  })

  it('goes back when the epoch of a Redis Cluster changes, as it does in a failover', async () => {
    const [world, cluster] = await Promise.all([newWorld(), RedisCluster.start()])
    const client = new Cluster(cluster.ports.map((port) => ({ host: '127.0.0.1', port })))
    onTestFinished(async () => {
      client.disconnect()
      await cluster.stop()
    })
    const { items, until } = await following(world, 'triggers', openCache({ store: redisCacheStore(client) }))
    await items.getMany(range(10))
    const old = await client.get('holdfast:cache:{items:1}')
    await world.pool.query('update items set n = 1')
    await Promise.all(range(10).map((id) => until(id, 1)))
    expect(old).toMatch(/\n.?0$/)
    await client.set('holdfast:cache:{items:1}', String(old))
    for (const port of cluster.ports) await redisCli(port, 'cluster', 'bumpepoch')
    await until(1, 1)
  })
})

describe('setup', () => {
  it('prints SQL that lets a role without the privileges follow, and closes the tables to roles of an HTTP API', async () => {
    const world = await newWorld()
    await world.pool.query(`revoke create on schema public from public;
      create role anon login; create role app login; grant all on items to anon, app;
      alter default privileges grant select, insert, delete on tables to anon, app`)
    const as = (role: string) => {
      const pool = createPgPool(world.url.replace('postgres@', `${role}@`))
      onTestFinished(() => pool.end())
      return pool
    }
    const [limited, anon] = [{ ...world, pool: as('app') }, as('anon')]
    await expect(following(limited, 'replication')).rejects.toThrow('REPLICATION')
    const { message } = await following(limited).catch((error) => error)
    await world.pool.query(message.slice(message.indexOf('\n')))
    const { until } = await following(limited)
    await until(1, 0)
    await anon.query('update items set n = 1')
    await until(1, 1)
    for (const table of ['holdfast_changes', 'holdfast_changes_log']) {
      await expect(anon.query(`select from ${table}`)).rejects.toThrow('permission denied')
    }
  })

  it('reports the rows of a partition under the name of its table', async () => {
    const world = await newWorld()
    await world.pool.query('drop table items; create table items (id int, n int) partition by range (id)')
    await expect(following(world, 'replication')).rejects.toThrow('partitioned table')
    const { until } = await following(world)
    await until(1, undefined)
    await world.pool.query('create table rest partition of items default; insert into rest values (1, 1)')
    await until(1, 1)
  })

  it('names the cause of a wrong argument', async () => {
    const world = await newWorld()
    const { cache } = await following(world)
    const changes = postgresChanges(world.pool)
    await expect(cache.follow(changes, { itmes() {} })).rejects.toThrow('existing table')
    await expect(cache.follow(changes, { items() {} })).rejects.toThrow('already follows')
    await expect(cache.follow(changes, {})).rejects.toThrow('a function for each table')
    await expect(cache.follow(world.pool as never, { items() {} })).rejects.toThrow('async iterable')
    expect(() => postgresChanges(world.pool, { from: 'wal' as never })).toThrow("'replication'")
  })
})

it('a stalled reader that reuses the number of a pruned batch leaves the changes to other readers', async () => {
  const { pool } = await newWorld()
  const log = await (postgresChanges(pool) as ChangeSourceBackend).open(['items'])
  const position = await log.end()
  await pool.query('update items set n = 1 where id = 1')
  const blocker = await pool.connect()
  await blocker.query('begin; lock table holdfast_changes')
  const stalled = log.read(position)
  await waitUntil(
    'the reader waits',
    async () => (await pool.query('select from pg_locks where not granted')).rowCount === 1,
  )
  // Meanwhile another reader has come as far as batch 9, and the batches before it were pruned.
  await blocker.query("insert into holdfast_changes_log (number, at_us, records) values (9, 9, '[]'); commit")
  blocker.release()
  await stalled
  expect((await log.read('9@9'))?.changes).toContainEqual({ table: 'items', row: { id: 1, n: 1 } })
})
