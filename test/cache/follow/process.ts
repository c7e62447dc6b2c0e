// The program that processes.test.ts runs: an in-memory cache that follows the table `items`.
// Arguments: the Postgres URL for the follower, and the one for the loader.
import { setLogger } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { postgresChanges } from 'holdfast/postgres'
import pg from 'pg'
import { serve } from '../remote.js'

setLogger({ warn() {}, error() {} }) // The tests cause failures on purpose.

const [followerUrl, loaderUrl] = process.argv.slice(2)
const followerPool = new pg.Pool({ connectionString: followerUrl })
const loaderPool = new pg.Pool({ connectionString: loaderUrl })

const cache = createCache()
const load = async (id: number): Promise<number> =>
  (await loaderPool.query('select n from items where id = $1', [id])).rows[0].n
const items = cache.namespace('items', { load, ttlMs: 3_600_000, loadTimeoutMs: 120_000, consistency: 'eventual' })

const functions = {
  async follow(from: 'triggers' | 'replication') {
    await cache.follow(postgresChanges(followerPool, { from }), { items: (row) => items.invalidate(row.id) })
  },
  get: () => items.get(1),
  async isCached() {
    const loadsBefore = items.stats.loads
    await items.get(1)
    return items.stats.loads === loadsBefore
  },
}

export type Program = typeof functions
serve(functions)
