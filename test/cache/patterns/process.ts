// The program that processes.test.ts runs. A test first calls `follow`, `writeBehind` or `ownPartitions` to choose how
// the process caches `items`. Arguments: the port of Redis, the URL of Postgres, and the key prefix in Redis.
import { createLeases, type Partitions } from 'holdfast'
import { createCache, type Namespace } from 'holdfast/cache'
import { postgresChanges, postgresFence, postgresJournal, postgresStore } from 'holdfast/postgres'
import { redisCacheStore } from 'holdfast/redis'
import { Redis } from 'ioredis5'
import pg from 'pg'
import { serve } from '../remote.js'

const [redisPort, postgresUrl, prefix = ''] = process.argv.slice(2)
const pool = new pg.Pool({ connectionString: postgresUrl })
const store = redisCacheStore(new Redis(Number(redisPort), '127.0.0.1'), { prefix })
const cache = createCache({ store, storeTimeoutMs: 60_000 })

const load = async (id: number): Promise<number> =>
  (await pool.query('select n from items where id = $1', [id])).rows[0].n
const namespaceOptions = { load, ttlMs: 3_600_000, loadTimeoutMs: 120_000 }
const die = () => process.kill(process.pid, 'SIGKILL')
const fence = postgresFence()

let items: Namespace<number, number>
let owners: Partitions

const functions = {
  get: (id: number) => items.get(id),
  set: (entries: [number, number][]) => Promise.all(entries.map(([id, n]) => items.set(id, n))),
  stats: () => items.stats,
  close: () => cache.close(),

  async follow() {
    items = cache.namespace('items', { ...namespaceOptions, consistency: 'eventual' })
    await cache.follow(postgresChanges(pool), { items: (row) => items.invalidate(row.id) })
  },
  commitAndDie: (id: number, n: number) =>
    items.update(id, () => pool.query('update items set n = $2 where id = $1', [id, n]).then(die)),

  /** Kills the process once it has saved `dieAfterRows` rows, before their batch commits. 0 means never. */
  writeBehind(everyMs: number, dieAfterRows: number) {
    let savedRows = 0
    const writeBehind = postgresJournal(pool, {
      everyMs,
      maxEntries: 50,
      async save(tx, entries: readonly (readonly [number, number])[]) {
        for (const entry of entries) {
          await tx.query('insert into saved (id, n) values ($1, $2)', [...entry])
          await tx.query('update items set n = $2 where id = $1', [...entry])
          if (++savedRows === dieAfterRows) die()
        }
      },
    })
    items = cache.namespace('items', { ...namespaceOptions, writeBehind })
  },
  untilKilled: () => new Promise(() => {}),

  ownPartitions() {
    const leases = createLeases({ store: postgresStore(pool) })
    owners = leases.partition('items', {
      count: 64,
      ttlMs: 4_000,
      settleMs: 0,
      prepare: ({ grant }) => fence.transaction(pool, grant),
    })
    // This cache has no store, so only the leases keep its in-memory copies from going stale.
    items = createCache().namespace('items', { ...namespaceOptions, owners })
  },
  countOwnedPartitions: () => owners.owned.length,
  leave: () => owners.stop(),
  /** Adds one to the cached value. A stale value or a second owner would write the same number twice. */
  increment: (id: number) =>
    owners.run(String(id), async ({ grant }) => {
      const n = (await items.get(id)) + 1
      const sql = 'with log as (insert into saved (id, n) values ($1, $2)) update items set n = $2 where id = $1'
      await items.update(id, () => fence.transaction(pool, grant, (tx) => tx.query(sql, [id, n])))
      return n
    }),
}

export type Program = typeof functions
serve(functions)
