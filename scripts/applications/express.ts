// Checks examples/express with two processes: its checkout, its job, its cache and its graceful shutdown.
import assert from 'node:assert/strict'
import { createLeases } from '../../src/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { RedisServer } from '../../test/servers/redis.js'
import { waitUntil } from '../../test/servers/waiting.js'
import { type Application, eventually, type Process } from './application.js'
import { CHECKOUT_CASES, checkAbandonedOrder, fetchCachedStock, Provider, type Shop } from './checkout-cases.js'
import { checkJobAtShutdown, checkShutdown, SHOP_ROUTES } from './shutdown.js'

export async function checkExpress(app: Application): Promise<void> {
  const redis = await RedisServer.start()
  const provider = new Provider()
  const leases = createLeases({ store: postgresStore(app.pool, { schema: 'holdfast' }) })
  try {
    await app.pool.query(app.read('schema.sql'))
    const processes = await app.startTwo({
      REDIS_URL: `redis://127.0.0.1:${redis.port}`,
      PROVIDER_URL: await provider.listen(),
      COMPLETE_ORDERS_CRON: '* * * * * *',
    })
    const shop: Shop = { urls: [processes[0].url, processes[1].url], pool: app.pool, leases, provider }

    for (const check of Object.values(CHECKOUT_CASES)) await check(shop)
    await checkAbandonedOrder(shop)
    await checkFailingJob(shop, processes)
    await checkMissedInvalidation(shop)
    await checkShutdown(processes[0], SHOP_ROUTES)
    await checkJobAtShutdown(shop, () => processes[1])
  } finally {
    provider.close()
    await leases.close()
    await redis.stop()
  }
}

/** The job fails if it cannot complete an order, and still tries the others. */
async function checkFailingJob({ pool, provider }: Shop, processes: readonly Process[]): Promise<void> {
  provider.failures['/charges'].push(400, 400)
  await pool.query(`insert into orders (customer, product, cents, created_at)
    select 'ada', 'tea', 350, now() - interval '1 hour' from generate_series(1, 3)`)
  await eventually('the warning', () =>
    processes.some(({ output }) => /HOLDFAST_WORK_FAILED.*2 of 3 orders/.test(output)),
  )
}

/** The cache sees a commit whose process died before it could invalidate. */
async function checkMissedInvalidation({ pool, urls: [url] }: Shop): Promise<void> {
  await pool.query("insert into products values ('coffee', 400, 5)")
  assert.equal(await fetchCachedStock(url, 'coffee'), 5)

  await pool.query("update products set stock = 4 where id = 'coffee'")
  // The entry's TTL is a minute, so only an invalidation can reveal the new stock within this timeout.
  await waitUntil('the new stock', async () => (await fetchCachedStock(url, 'coffee')) === 4, 30_000)
}
