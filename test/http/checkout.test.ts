// Runs the shop of docs/guides/checkout.md in two processes. The only change is that its job runs every second.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { connect } from 'node:net'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, expect, it, vi } from 'vitest'
import { ofPages, root } from '../../scripts/examples/found.js'
import { createDatabase } from '../../scripts/examples/servers.js'
import { createLeases } from '../../src/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { freePort } from '../servers/ports.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { CHECKOUT_CASES, cachedStock, checkAbandonedOrder, Provider, type Shop } from './checkout-cases.js'

vi.setConfig({ testTimeout: 180_000, hookTimeout: 180_000 })

const PAGE = 'docs/guides/checkout.md'
const CODE = ofPages.find(({ from, name }) => from === PAGE && name === 'shop')?.code ?? ''
const provider = new Provider()
const children: ChildProcess[] = []
let servers: [PostgresServer, RedisServer]
let shop: Shop
let errors = ''

/** Starts one process of the shop, and returns its URL. */
async function start(env: NodeJS.ProcessEnv): Promise<string> {
  const port = await freePort()
  const child = spawn(process.execPath, ['--input-type=module'], {
    cwd: root,
    env: { ...env, HOST: '127.0.0.1', PORT: String(port) },
  })
  children.push(child)
  child.stderr.on('data', (text) => (errors += text))
  child.stdin.end(CODE.replace('*/5 * * * *', '* * * * * *'))
  const url = `http://127.0.0.1:${port}`
  const responds = () => fetch(url, { method: 'HEAD' }).catch(() => false)
  await waitUntil('the shop listens', async () => child.exitCode !== null || (await responds()), 120_000)
  expect(child.exitCode, errors).toBeNull()
  return url
}

beforeAll(async () => {
  servers = await Promise.all([PostgresServer.start(), RedisServer.start()])
  const [postgres, redis] = servers
  const { DATABASE_URL } = await createDatabase(postgres, PAGE)
  const env = { DATABASE_URL, REDIS_URL: `redis://127.0.0.1:${redis.port}`, PROVIDER_URL: await provider.listen() }
  const pool = new pg.Pool({ connectionString: DATABASE_URL })
  const leases = createLeases({ store: postgresStore(pool, { schema: 'holdfast' }) })
  shop = { urls: await Promise.all([start(env), start(env)]), pool, leases, provider }
})

afterAll(async () => {
  for (const child of children) child.kill('SIGKILL')
  provider.close()
  await shop?.leases.close()
  await shop?.pool.end()
  await Promise.all(servers.map((server) => server.stop()))
})

beforeEach(({ onTestFailed }) => onTestFailed(() => console.error(errors)))

it.each(Object.entries(CHECKOUT_CASES))("the guide's checkout: %s", (_, check) => check(shop))

it("the guide's job completes an abandoned order without a second charge", () => checkAbandonedOrder(shop))

it("the guide's job fails if it cannot complete an order, and still tries the others", async () => {
  provider.failures['/charges'].push(400, 400)
  await shop.pool.query(`insert into orders (customer, product, cents, created_at)
    select 'ada', 'tea', 350, now() - interval '1 hour' from generate_series(1, 3)`)
  await waitUntil('the warning', () => /HOLDFAST_WORK_FAILED.*2 of 3 orders/.test(errors))
})

it("the guide's cache sees a commit whose process died before it could invalidate", async () => {
  await shop.pool.query("insert into products values ('coffee', 400, 5)")
  expect(await cachedStock(shop.urls[0], 'coffee')).toBe(5)
  await shop.pool.query("update products set stock = 4 where id = 'coffee'")
  // The entry itself would last for a minute.
  await waitUntil('the new stock', async () => (await cachedStock(shop.urls[0], 'coffee')) === 4, 30_000)
})

it("the guide's shop exits by itself after SIGTERM, although a proxy keeps using its connection", async () => {
  // The next request is always half sent, so the connection is never idle.
  const head = 'GET /products/tea HTTP/1.1\r\nHost: shop\r\n'
  const proxy = connect(Number(new URL(shop.urls[0]).port), '127.0.0.1').on('error', () => {})
  proxy.on('data', () => proxy.write(`\r\n${head}`)).write(`${head}\r\n${head}`)
  await once(proxy, 'data')

  const exits = children.map((child) => once(child, 'exit'))
  for (const child of children) child.kill('SIGTERM')
  expect((await Promise.all(exits)).map(([code]) => code)).toEqual([0, 0])
})
