// @module-tag soak/topologies
// A cache follows row changes in Postgres, from triggers or from logical replication. Covers which changes it receives,
// how it recovers from a lost slot or position, and the errors during setup.
import { Cluster } from 'ioredis5'
import postgresJs from 'postgres4'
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

const createFixture = useServers()

/** Makes `cache` follow the table `items`. The returned `log` is a second reader of the same change log. */
async function followItems(
  fixture: CacheFixture,
  from: 'triggers' | 'replication' = 'triggers',
  cache = fixture.openCache(),
) {
  const items = cache.namespace('items', { ...NO_EXPIRY, load: fixture.load })
  const source = postgresChanges(fixture.pool, { from })
  const follower = await cache.follow(source, { items: (row) => items.invalidate(row.id) })
  return {
    cache,
    items,
    follower,
    log: await (source as ChangeSourceBackend).open(['items']),
    waitForItem: (id: number, value?: number) =>
      waitUntil(`item ${id} is ${value}`, async () => (await items.get(id)) === value),
  }
}

/** Reads repeatedly, because a read of a slot returns no changes if the server needs over a second to decode them. */
const waitForBatch = (log: Awaited<ReturnType<ChangeSourceBackend['open']>>, position: string) =>
  waitUntil('a batch', async () => {
    const batch = await log.read(position)
    return batch?.changes.length ? batch : undefined
  })

/** A loader whose value no row has, so that a cache miss cannot pass for a hit. */
const loadMinusOne = () => -1

describe.each(['triggers', 'replication'] as const)('postgresChanges from %s', (from) => {
  it('a follower invalidates only inserted, updated and deleted rows, and all rows after TRUNCATE', async () => {
    const fixture = await createFixture()
    const { items, waitForItem, cache } = await followItems(fixture, from)
    await items.getMany([1, 2, 3, 100])

    await fixture.pool.query(
      'insert into items values (100, 7); update items set n = 1 where id = 1; delete from items where id = 2',
    )
    await Promise.all([waitForItem(100, 7), waitForItem(1, 1), waitForItem(2, undefined)])
    expect(await items.get(3, loadMinusOne)).toBe(0)

    await fixture.pool.query('truncate items')
    await waitForItem(3, undefined)
    expect(cache.events).toEqual([])
  })

  it('a handler gets the exact old and new rows, even with odd table names and a postgres.js transform', async () => {
    const fixture = await createFixture()
    const sql = postgresJs(fixture.url, { transform: postgresJs.camel })
    onTestFinished(() => sql.end({ timeout: 1 }))
    const table = `"My app"."it's ""$holdfast$ \\"`
    // The large `note` is stored outside its row (TOAST), and the update below leaves it unchanged.
    await fixture.pool.query(`create schema "My app";
      create table ${table} (id bigint, org_id int, ok boolean, tags jsonb, price float8, note text);
      alter table ${table} alter note set storage external`)
    const rows: ChangedRow[] = []
    const changes = postgresChanges(sql, { from, schema: "o'wn", table: 'Chan"ges' })
    await fixture.openCache().follow(changes, { 'My app.it\'s "$holdfast$ \\': (row) => rows.push(row) })

    // The id is 2 ** 53 + 1, which a number cannot hold exactly.
    const note = '"\n😀 12345678901234567890\\'.repeat(60_000)
    await fixture.pool.query(`insert into ${table} values (9007199254740993, 7, true, '["a"]', 'NaN', $1)`, [note])
    await fixture.pool.query(`update ${table} set org_id = null`)
    await waitUntil('three rows', () => rows.length === 3)

    // The insert gives one row, and the update its old and its new row. `note` is too long to print in a failure.
    const inserted = { id: '9007199254740993', org_id: 7, ok: true, tags: ['a'], price: 'NaN', note: true }
    expect(rows.map((row) => ({ ...row, note: row.note === note }))).toEqual([
      inserted,
      inserted,
      { ...inserted, org_id: null },
    ])
  })

  it('a follower neither waits for an open transaction nor skips it when it commits late', async () => {
    const fixture = await createFixture()
    const { items, waitForItem } = await followItems(fixture, from)
    await items.getMany([1, 2])
    const slowWriter = await fixture.pool.connect()
    onTestFinished(() => slowWriter.release(true))

    await slowWriter.query('begin; update items set n = 1 where id = 1')
    await fixture.pool.query('update items set n = 2 where id = 2')
    await waitForItem(2, 2)
    expect(await items.get(1)).toBe(0)

    await slowWriter.query('commit')
    await waitForItem(1, 1)
  })

  it('after the keys in Redis are restored from a backup, a follower repeats only the lost invalidations', async () => {
    const fixture = await createFixture()
    const { items, waitForItem } = await followItems(fixture, from)
    await items.getMany([1, 2])
    // The backup is restored with MSET, because a restart of Redis would clear the whole cache.
    const keys = await fixture.client.keys(`${fixture.prefix}{*`)
    const backup = (await fixture.client.mget(keys)).flatMap((text, i) =>
      text === null ? [] : [String(keys[i]), text],
    )
    await fixture.pool.query('update items set n = 1 where id = 1')
    await waitForItem(1, 1)

    await fixture.client.mset(backup)
    await waitUntil('a hit from the backup', async () => (await items.get(2, loadMinusOne)) === 0)

    await waitForItem(1, 1)
    expect(await items.get(2, loadMinusOne)).toBe(0)
  })

  it('a change reaches each of several caches that share no store', async () => {
    const fixture = await createFixture()
    const followers = await Promise.all(range(3).map(() => followItems(fixture, from, openCache())))

    for (const value of [1, 2, 3]) {
      await fixture.pool.query(`update items set n = ${value}`)
      await Promise.all(followers.map(({ waitForItem }) => waitForItem(1, value)))
    }

    expect(followers.flatMap(({ cache }) => cache.events)).toEqual([])
  })

  it('a large backlog is delivered in order, in batches of at most 500 rows', { timeout: 600_000 }, async () => {
    const fixture = await createFixture()
    const log = await (postgresChanges(fixture.pool, { from }) as ChangeSourceBackend).open(['items'])
    let position = await log.end()
    const lastId = SOAK ? 1_000_000 : 52_000
    await fixture.pool.query(`insert into items select generate_series(100, ${lastId - 1})`)
    await fixture.pool.query(`insert into items values (${lastId})`)
    const readBatch = (after: string) => (from === 'triggers' ? log.read(after) : waitForBatch(log, after))

    for (let expectedId = 100; expectedId <= lastId;) {
      const { changes = [], position: nextPosition = '' } = (await readBatch(position)) ?? {}
      expect(changes.length).toSatisfy((length: number) => length > 0 && length <= 500)
      const outOfOrder = changes.filter(({ row }) => row?.id !== expectedId++)
      expect(outOfOrder).toEqual([])
      position = nextPosition
    }
  })

  it('after a migration has replaced the table, a repair clears the cache and follows the new table', async () => {
    const fixture = await createFixture()
    const { items, waitForItem, log } = await followItems(fixture, from)
    await items.get(1)

    await fixture.pool.query('drop table items; create table items as select 1 as id, 5 as n')
    await log.maintain()
    await waitForItem(1, 5)

    await fixture.pool.query('update items set n = 6')
    await waitForItem(1, 6)
  })
})

describe('logical replication', () => {
  // Such a commit can already be decoded, but other sessions do not see it yet. A cache would reload the old row.
  it('a change is not delivered while its commit waits for a synchronous standby', async () => {
    const fixture = await createFixture()
    // Only the writer waits for the standby, so that the follower's own commits cannot hide a missing check.
    const followerPool = createPgPool(fixture.url, { options: '-c synchronous_commit=local' })
    onTestFinished(() => followerPool.end())
    const log = await (postgresChanges(followerPool, { from: 'replication' }) as ChangeSourceBackend).open(['items'])
    const position = await log.end()

    // Requires a standby that does not exist. The reload is asynchronous, so probe writes are sent until one waits.
    const setStandbyNames = async (names: string) => {
      await fixture.postgres.sql(`alter system set synchronous_standby_names = '${names}'`)
      await fixture.postgres.sql('select pg_reload_conf()')
    }
    onTestFinished(() => setStandbyNames(''))
    await setStandbyNames('absent')
    const countWaitingCommits = () => fixture.count("pg_stat_activity where wait_event = 'SyncRep'")
    let probe: Promise<unknown> | undefined
    await waitUntil('commits wait', () => {
      probe ??= fixture.pool.query('insert into saved default values').then(() => (probe = undefined))
      return countWaitingCommits()
    })

    const writing = fixture.pool.query('update items set n = 1 where id = 1')
    await waitUntil('the update waits', async () => (await countWaitingCommits()) === 2)
    await expect(waitForBatch(log, position)).rejects.toThrow('not visible yet')

    await setStandbyNames('')
    await writing
    const { changes } = await waitForBatch(log, position)
    expect(changes.map(({ row }) => row?.n)).toEqual([0, 1]) // the old and the new row
  })

  it('a new follower replaces a dropped slot, and clears the cache', async () => {
    const fixture = await createFixture()
    const { items, follower } = await followItems(fixture, 'replication')
    await items.get(1)
    await follower.close()

    await waitUntil('a free slot', () =>
      fixture.count('pg_replication_slots where database = current_database() and not active'),
    )
    await fixture.pool.query(
      'select pg_drop_replication_slot(slot_name) from pg_replication_slots where database = current_database()',
    )
    await fixture.pool.query('update items set n = 1')

    const { waitForItem } = await followItems(fixture, 'replication')
    await waitForItem(1, 1)
  })

  it('a new follower replaces a slot whose WAL the server has deleted, and clears the cache', async ({ skip }) => {
    const fixture = await createFixture()
    skip(!(await fixture.postgres.isAtLeast(13)), 'max_slot_wal_keep_size is new in Postgres 13')
    const { items, follower } = await followItems(fixture, 'replication')
    await items.get(1)
    await follower.close()

    // With this setting, a checkpoint deletes old WAL files even if a slot still needs them.
    await fixture.pool.query('alter system set max_slot_wal_keep_size = 0')
    await waitUntil('the slot is lost', async () => {
      await fixture.pool.query('update items set n = 1; select pg_reload_conf(), pg_switch_wal(); checkpoint')
      return fixture.count("pg_replication_slots where database = current_database() and wal_status = 'lost'")
    })
    await fixture.pool.query('alter system reset max_slot_wal_keep_size')
    await fixture.pool.query('select pg_reload_conf()')

    const { waitForItem } = await followItems(fixture, 'replication')
    await waitForItem(1, 1)
  })

  it('a table with a generated column stays writable, but is rejected if a publication has a column list', async () => {
    const fixture = await createFixture()
    await fixture.pool.query('alter table items add twice int generated always as (2 * n) stored')

    // Beside a column list, following the table would make its updates fail. Earlier versions have no column lists.
    if (await fixture.postgres.isAtLeast(15)) {
      await fixture.pool.query('create publication partial for table items (id, n)')
      await expect(followItems(fixture, 'replication')).rejects.toThrow('column list')
      await fixture.pool.query('drop publication partial')
    }

    const { waitForItem } = await followItems(fixture, 'replication')
    await waitForItem(1, 0)
    await fixture.pool.query('update items set n = 1')
    await waitForItem(1, 1)
  })

  it('the slot advances past the changes of unfollowed tables, so that the server can delete its WAL', async () => {
    const fixture = await createFixture()
    await followItems(fixture, 'replication')

    const { rows } = await fixture.pool.query(
      'insert into saved default values returning pg_current_wal_insert_lsn() as lsn',
    )

    const advancedSlots = `pg_replication_slots where database = current_database() and confirmed_flush_lsn > '${rows[0].lsn}'`
    await waitUntil('the slot has moved', () => fixture.count(advancedSlots))
  })
})

// A follower saves its position in the change log to Redis, beside the cached values.
describe('the position of a follower', () => {
  it('if Redis is restored from a backup in the middle of a batch, earlier invalidations are repeated', async () => {
    const fixture = await createFixture()
    const cache = fixture.openCache()
    const items = cache.namespace('items', { ...NO_EXPIRY, load: fixture.load })
    let backup: [string, string][] = []
    await cache.follow(postgresChanges(fixture.pool), {
      async items(row) {
        // Restores the backup once, while the change of item 2 is being handled. That undoes the change of item 1.
        if (row.id === 2 && backup.length > 0) await fixture.client.mset(backup.splice(0).flat())
        await items.invalidate(row.id)
      },
    })
    await items.getMany([1, 2])
    const keys = await fixture.client.keys(`${fixture.prefix}{*`)
    backup = (await fixture.client.mget(keys)).map((text, i) => [String(keys[i]), String(text)])

    // The old value is 0, so each wait ends at the new value.
    for (const id of [1, 2]) {
      await fixture.pool.query(`update items set n = 1 where id = ${id}`)
      await waitUntil('the new value', () => items.get(id))
    }

    await waitUntil('the first change is repeated', () => items.get(1))
  })

  it('pruning keeps the newest expired batch, and a follower with an older position clears its cache', async () => {
    const fixture = await createFixture()
    const { items, follower, log } = await followItems(fixture)
    await items.get(1)
    await follower.close()

    // Backdates the existing batches, and adds one expired and one recent batch. `end` turns the inbox into a batch.
    await fixture.pool.query('update holdfast_changes_log set at_us = 1 where number > 0')
    await fixture.pool.query('update items set n = 1; update holdfast_changes set at_us = 2')
    const newestExpiredPosition = await log.end()
    await fixture.pool.query('update items set n = 1 where id = 2')
    await log.end()

    await log.maintain()
    expect(await fixture.count('holdfast_changes_log where number > 0')).toBe(2)
    expect((await log.read(newestExpiredPosition))?.changes).toHaveLength(2) // the old and the new row of item 2

    const restarted = await followItems(fixture)
    expect(await restarted.items.get(1)).toBe(1)
    expect(restarted.cache.eventTypes()).toEqual(['changes-lost'])
  })

  it('when the epoch of a Redis Cluster changes, as in a failover, recent invalidations are repeated', async () => {
    const [fixture, cluster] = await Promise.all([createFixture(), RedisCluster.start()])
    const client = new Cluster(cluster.ports.map((port) => ({ host: '127.0.0.1', port })))
    onTestFinished(async () => {
      client.disconnect()
      await cluster.stop()
    })
    const { items, waitForItem } = await followItems(fixture, 'triggers', openCache({ store: redisCacheStore(client) }))

    await items.getMany(range(10))
    const staleEntry = await client.get('holdfast:cache:{items:1}')
    await fixture.pool.query('update items set n = 1')
    await Promise.all(range(10).map((id) => waitForItem(id, 1)))
    expect(staleEntry).toMatch(/\n.?0$/) // ends with the old value, 0

    // Imitates the promotion of a replica that had missed the invalidation.
    await client.set('holdfast:cache:{items:1}', String(staleEntry))
    for (const port of cluster.ports) await redisCli(port, 'cluster', 'bumpepoch')

    await waitForItem(1, 1)
  })
})

describe('setup', () => {
  it('the SQL in a privilege error lets the role follow, and hides the tables from an HTTP API', async () => {
    const fixture = await createFixture()
    // `app` is the follower's role, and `anon` is the role of an HTTP API such as Supabase's.
    await fixture.pool.query(`revoke create on schema public from public;
      create role anon login; create role app login; grant all on items to anon, app;
      alter default privileges grant select, insert, delete on tables to anon, app`)
    const createPoolAs = (role: string) => {
      const pool = createPgPool(fixture.url.replace('postgres@', `${role}@`))
      onTestFinished(() => pool.end())
      return pool
    }
    const appFixture = { ...fixture, pool: createPoolAs('app') }
    const anonPool = createPoolAs('anon')
    await expect(followItems(appFixture, 'replication')).rejects.toThrow('REPLICATION')

    // An administrator runs the SQL, which follows the first line of the error.
    const { message } = await followItems(appFixture).catch((error) => error)
    await fixture.pool.query(message.slice(message.indexOf('\n')))

    const { waitForItem } = await followItems(appFixture)
    await waitForItem(1, 0)
    await anonPool.query('update items set n = 1')
    await waitForItem(1, 1)

    for (const table of ['holdfast_changes', 'holdfast_changes_log']) {
      await expect(anonPool.query(`select from ${table}`)).rejects.toThrow('permission denied')
    }
  })

  it("replication rejects a partitioned table, and triggers report a partition's rows under that table", async () => {
    const fixture = await createFixture()
    await fixture.pool.query('drop table items; create table items (id int, n int) partition by range (id)')
    await expect(followItems(fixture, 'replication')).rejects.toThrow('partitioned table')

    const { waitForItem } = await followItems(fixture)
    await waitForItem(1, undefined)
    await fixture.pool.query('create table rest partition of items default; insert into rest values (1, 1)')
    await waitForItem(1, 1)
  })

  it('follow and postgresChanges reject an invalid argument with an error that names the cause', async () => {
    const fixture = await createFixture()
    const { cache } = await followItems(fixture)
    const changes = postgresChanges(fixture.pool)

    await expect(cache.follow(changes, { itmes() {} })).rejects.toThrow('existing table')
    await expect(cache.follow(changes, { items() {} })).rejects.toThrow('already follows')
    await expect(cache.follow(changes, {})).rejects.toThrow('a function for each table')
    await expect(cache.follow(fixture.pool as never, { items() {} })).rejects.toThrow('async iterable')
    expect(() => postgresChanges(fixture.pool, { from: 'wal' as never })).toThrow("'replication'")
  })
})

it('a stalled reader that reuses the number of a pruned batch leaves the changes to other readers', async () => {
  const { pool } = await createFixture()
  const log = await (postgresChanges(pool) as ChangeSourceBackend).open(['items'])
  const position = await log.end()
  await pool.query('update items set n = 1 where id = 1')

  // A lock on the inbox table stalls the reader before it can move the change into a batch.
  const blocker = await pool.connect()
  await blocker.query('begin; lock table holdfast_changes')
  const stalledRead = log.read(position)
  await waitUntil(
    'the reader waits',
    async () => (await pool.query('select from pg_locks where not granted')).rowCount === 1,
  )

  // Meanwhile another reader has reached batch 9, and the batches before it were pruned.
  await blocker.query("insert into holdfast_changes_log (number, at_us, records) values (9, 9, '[]'); commit")
  blocker.release()
  await stalledRead

  // A position has the form `number@at_us`.
  expect((await log.read('9@9'))?.changes).toContainEqual({ table: 'items', row: { id: 1, n: 1 } })
})
