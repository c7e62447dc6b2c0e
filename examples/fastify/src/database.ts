import { drizzle } from 'drizzle-orm/node-postgres'
import { migrate } from 'drizzle-orm/node-postgres/migrator'
import { createLeases } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { postgresFence, postgresRecords, postgresStore } from 'holdfast/postgres'
import pg from 'pg'

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
// The next leader closes the connection of a frozen one. Without a listener, that error would end the process.
pool.on('connect', (client) => client.on('error', () => {}))
export const db = drizzle(pool)
export const leases = createLeases({ store: postgresStore(pool) })
export const records = postgresRecords(pool)
export const fence = postgresFence()
export const cache = createCache()

export async function prepareDatabase() {
  // Processes that start together migrate one after the other.
  await leases.hold('migrations', { waitMs: 300_000 }, () => migrate(db, { migrationsFolder: 'drizzle' }))
  await fence.install(db)
}

export async function closeDatabase() {
  await leases.close() // waits for the leader's current step
  await Promise.all([cache.close(), records.close()])
  await pool.end()
}
