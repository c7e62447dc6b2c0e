import { eq } from 'drizzle-orm'
import { postgresChanges } from 'holdfast/postgres'
import pg from 'pg'
import { cache, db, fenced, leases, type Work } from './database.js'
import { products } from './schema.js'

// With its own pool, the cache still hears of changes while transactions use all of the application's connections.
export const changesPool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  max: 3,
  connectionTimeoutMillis: 5_000,
})

export const cachedProducts = cache.namespace('products', {
  load: async (id: string) => (await db.select().from(products).where(eq(products.id, id))).at(0),
})

/** Each process caches in its own memory, and hears of the others' writes from Postgres. */
export async function followProducts() {
  await cache.follow(postgresChanges(changesPool), {
    products: (row: { id: string }) => cachedProducts.invalidate(row.id),
  })
}

/** Takes the lock, commits a fenced transaction, invalidates the cached product, and releases the lock. */
export function changeProduct<T>(id: string, work: Work<T>): Promise<T> {
  return leases.hold(`product:${id}`, { waitMs: 2_000 }, ({ grant }) =>
    cachedProducts.update(id, () => fenced(grant, work)),
  )
}
