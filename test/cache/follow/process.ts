// A process of processes.test.ts, with a cache in its own memory. Arguments: the URL that the follower uses, and that of the loader.
import { createCache } from 'holdfast/cache'
import { postgresChanges } from 'holdfast/postgres'
import pg from 'pg'
import { serve } from '../remote.js'

const [followed, loaded] = process.argv.slice(2).map((url) => new pg.Pool({ connectionString: url })) as [
  pg.Pool,
  pg.Pool,
]
const cache = createCache({ onEvent() {} })
const load = async (id: number): Promise<number> =>
  (await loaded.query('select n from items where id = $1', [id])).rows[0].n
const items = cache.namespace('items', { load, ttlMs: 3_600_000, loadTimeoutMs: 120_000, consistency: 'eventual' })

const functions = {
  async follow(from: 'triggers' | 'replication') {
    await cache.follow(postgresChanges(followed, { from }), { items: (row) => items.invalidate(row.id) })
  },
  get: () => items.get(1),
  async isCached() {
    const { loads } = items.stats
    await items.get(1)
    return items.stats.loads === loads
  },
}

export type Program = typeof functions
serve(functions)
