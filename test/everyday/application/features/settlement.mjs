// A scheduled job that combines other features: it locks two accounts, reads a fee from the cache, and writes in a
// Drizzle transaction that it fences with `admit`.
import { drizzle } from 'drizzle-orm/node-postgres'
import { bigint, pgTable, text } from 'drizzle-orm/pg-core'
import { createCache } from 'holdfast/cache'
import { postgresFence } from 'holdfast/postgres'
import { redisCacheStore } from 'holdfast/redis'
import pg from 'pg'
import { hang } from '../repeat.mjs'
import { PG_OPTIONS } from '../store.mjs'
import { runTaskUntilDone, untilStopping } from '../turns.mjs'

const bigintColumn = () => bigint({ mode: 'number' })
const settlements = pgTable('settlements', { tenant: text(), time: bigintColumn(), token: bigintColumn(), fee: text() })

function openSettlement({ settings, leases, storeRedis, log }) {
  const { tenant, ttlMs, hangs } = settings
  // `query_timeout` does not cover connecting, which would hang forever on a half-open connection.
  const timeouts = { ...PG_OPTIONS, connectionTimeoutMillis: 10_000 }
  // Drizzle sets no error listener on the connection of a transaction.
  const pool = new pg.Pool({ connectionString: settings.postgresUrl, max: 1, ...timeouts })
    .on('error', () => {})
    .on('connect', (client) => client.on('error', () => {}))
  const db = drizzle(pool)
  const fence = postgresFence()

  const redisCacheOptions = { store: redisCacheStore(storeRedis, { prefix: `${tenant}:fees:` }), storeTimeoutMs: 5_000 }
  const cache = createCache(settings.store === 'redis' ? redisCacheOptions : {})
  const fees = cache.namespace('fees', { ttlMs: 5_000, load: async (id) => `${id} of ${tenant}` })
  let isInstalled = false

  async function settle(time) {
    if (!isInstalled) await fence.install(db)
    isInstalled = true

    await leases.hold(['account-a', 'account-b'], { waitMs: 60_000 }, async ({ grants: [grant] }) => {
      const fee = await fees.get('fee')

      // If `begin` fails, Drizzle never returns a connection that it has taken from the pool itself.
      const client = await pool.connect()
      await drizzle(client)
        .transaction(async (tx) => {
          await fence.admit(tx, grant)
          await tx.insert(settlements).values({ tenant, time, token: grant.token, fee })
        })
        .then(
          () => client.release(),
          (error) => {
            client.release(error) // The connection may be half-open, or lead to a former primary.
            throw error
          },
        )
      log('done', { job: 'settlement', time, token: grant.token })
    })
  }

  function start(onRun) {
    const options = { ttlMs: 3 * ttlMs, finishOnShutdown: true, maxHoldMs: hangs ? ttlMs : undefined }
    return leases.schedule('settlement', 1_000, options, async (run) => {
      if (hangs) await hang(log('hung', { job: 'settlement' }))
      await settle(run.scheduledFor.getTime())
      onRun?.()
    })
  }
  return { start, close: () => Promise.all([cache.close().catch(() => {}), pool.end()]) }
}

export async function run(app) {
  const { start, close } = openSettlement(app)
  const task = start()
  await untilStopping(app)
  await task.stop()
  await close()
}

export async function runOnce(app) {
  const { start, close } = openSettlement(app)
  await runTaskUntilDone(start)
  await close()
}
