import { postgresChanges } from 'holdfast/postgres'
import pg from 'pg'
import { cache, fenced, leases, pool } from './database.js'

// With its own pool, the cache still hears of changes while transactions use all of the application's connections.
export const changesPool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  max: 3,
  connectionTimeoutMillis: 5_000,
})

export const products = cache.namespace('products', {
  load: async (id) => (await pool.query('select * from products where id = $1', [id])).rows[0],
})

/** Invalidates a changed product even if its writer died between the commit and the invalidation. */
export async function followProducts() {
  await cache.follow(postgresChanges(changesPool, { schema: 'holdfast' }), {
    products: (row) => Promise.all([products.invalidate(row.id), cache.invalidateTag('product-lists')]),
  })
}

/** Takes the lock, commits a fenced transaction, invalidates the cached product and lists, and releases the lock. */
export function changeProduct(id, work) {
  return leases.hold(`product:${id}`, { waitMs: 2_000 }, ({ grant }) =>
    cache.transaction(async () => {
      // These two calls only queue the invalidations. They are sent when this function ends, even if it throws.
      await products.invalidate(id)
      await cache.invalidateTag('product-lists')
      return await fenced(grant, work)
    }),
  )
}
