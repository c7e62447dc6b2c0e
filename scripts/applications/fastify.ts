// Checks examples/fastify with two processes: its checkout, its cache, its leader election and its graceful shutdown.
import assert from 'node:assert/strict'
import { createLeases } from '../../src/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { type Application, eventually, type Process } from './application.js'
import { CHECKOUT_CASES, checkAbandonedOrder, fetchCachedStock, Provider, type Shop } from './checkout-cases.js'
import { checkJobAtShutdown, checkShutdown, SHOP_ROUTES } from './shutdown.js'

const hasLed = ({ output }: Process) => output.includes('this process completes abandoned orders')

export async function checkFastify(app: Application): Promise<void> {
  const provider = new Provider()
  const leases = createLeases({ store: postgresStore(app.pool) })
  try {
    const env = { PROVIDER_URL: await provider.listen() }
    const processes = await app.startTwo(env)
    const leader = await eventually('a leader', () => processes.find(hasLed))
    const follower = processes[0] === leader ? processes[1] : processes[0]

    const shop: Shop = { urls: [leader.url, follower.url], pool: app.pool, leases, provider }
    for (const check of Object.values(CHECKOUT_CASES)) await check(shop)

    assert.equal(await fetchCachedStock(follower.url, 'tea'), 100)
    await app.pool.query("update products set stock = 7 where id = 'tea'")
    await eventually(
      'the cache has followed the database',
      async () => (await fetchCachedStock(follower.url, 'tea')) === 7,
    )

    assert.ok(!hasLed(follower), 'both processes have led')
    await checkAbandonedOrder(shop, () => leader.stop()) // the next leader starts by looking for such orders
    await checkShutdown(follower, SHOP_ROUTES)
    await checkJobAtShutdown(shop, () => app.start(env))
  } finally {
    provider.close()
    await leases.close()
  }
}
