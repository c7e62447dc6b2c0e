import { eq } from 'drizzle-orm'
import { postgresChanges } from 'holdfast/postgres'
import { cache, db, fenced, leases, storePool, type Work } from './database.js'
import { products } from './schema.js'

export const cachedProducts = cache.namespace('products', {
  load: async (id: string) => (await db.select().from(products).where(eq(products.id, id))).at(0),
})

/** Each process caches in its own memory, and hears of the others' writes from Postgres. */
export async function followProducts() {
  await cache.follow(postgresChanges(storePool), {
    products: (row: { id: string }) => cachedProducts.invalidate(row.id),
  })
}

/** Takes the lock, commits a fenced transaction, invalidates the cached product, and releases the lock. */
export function changeProduct<T>(id: string, work: Work<T>): Promise<T> {
  return leases.hold(`product:${id}`, { waitMs: 2_000 }, ({ grant }) =>
    cachedProducts.update(id, () => fenced(grant, work)),
  )
}
