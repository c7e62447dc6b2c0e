// Checks that a checkout charges once and keeps the stock correct, despite retries, failures and concurrent requests.
// examples/express and examples/fastify must both pass these cases.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type pg from 'pg'
import type { Leases } from '../../src/index.js'
import { waitUntil } from '../../test/servers/waiting.js'

type Path = '/charges' | '/shipments'

/** A fake provider of payments and shipping. Each distinct idempotency key counts as one charge or shipment. */
export class Provider {
  readonly keys: Record<Path, unknown[]> = { '/charges': [], '/shipments': [] }
  /** The statuses of the next responses, after which requests succeed. */
  readonly failures: Record<Path, number[]> = { '/charges': [], '/shipments': [] }
  /** The response to one of these idempotency keys waits for its promise. */
  readonly delays = new Map<unknown, Promise<unknown>>()
  readonly #server = createServer(async (request, response) => {
    const path = request.url as Path
    const key = request.headers['idempotency-key'] ?? randomUUID()
    this.keys[path].push(key)
    await this.delays.get(key)
    response.writeHead(this.failures[path].shift() ?? 200, { connection: 'close' }).end()
  })

  /** Returns the provider's URL. */
  async listen(): Promise<string> {
    await once(this.#server.listen(0, '127.0.0.1'), 'listening')
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`
  }

  close(): void {
    this.#server.close()
  }
}

export interface Shop {
  /** The addresses of two processes. */
  readonly urls: readonly [string, string]
  readonly pool: pg.Pool
  /** A client of the shop's store. */
  readonly leases: Leases
  readonly provider: Provider
}

/** Adds a product for one case. `buy` alternates between the two processes. */
async function addProduct({ urls, pool, provider }: Shop, stock = 5) {
  const product = randomUUID()
  await pool.query('insert into products values ($1, 350, $2)', [product, stock])
  const chargesBefore = provider.keys['/charges'].length
  const chargeRequests = () => provider.keys['/charges'].slice(chargesBefore)
  let requestCount = 0

  async function buy({ key = product as string, secret = 'secret-1', body = { product } as object } = {}) {
    const response = await fetch(`${urls[requestCount++ % 2]}/checkout`, {
      method: 'POST',
      headers: { authorization: `Bearer ${secret}`, 'idempotency-key': key, 'content-type': 'application/json' },
      body: JSON.stringify(body),
    })
    return { status: response.status, body: await response.text() }
  }

  async function readState() {
    const orders = await pool.query('select status from orders where product = $1', [product])
    const products = await pool.query('select stock from products where id = $1', [product])
    const charges = new Set(chargeRequests()).size
    return { orders: orders.rows.map(({ status }) => status), stock: products.rows[0].stock, charges }
  }

  return { product, buy, readState, chargeRequests }
}

const ONE_SOLD = { orders: ['paid'], stock: 4, charges: 1 }

export async function fetchCachedStock(url: string, product: string): Promise<number> {
  return ((await (await fetch(`${url}/products/${product}`)).json()) as { stock: number }).stock
}

export const CHECKOUT_CASES: Record<string, (shop: Shop) => Promise<void>> = {
  async 'a retry succeeds after the lock timed out'(shop) {
    const { product, buy, readState } = await addProduct(shop)
    assert.equal((await shop.leases.hold(`product:${product}`, () => buy())).status, 503)
    assert.deepEqual(await readState(), { orders: [], stock: 5, charges: 0 })
    assert.equal((await buy()).status, 201)
    assert.deepEqual(await readState(), ONE_SOLD)
  },

  async 'a retry sends no second charge after shipping threw an error with a 4xx status'(shop) {
    const { buy, readState, chargeRequests } = await addProduct(shop)
    shop.provider.failures['/shipments'].push(429, 402)
    for (const status of [500, 500, 201]) assert.equal((await buy()).status, status)
    assert.deepEqual(await readState(), ONE_SOLD)
    assert.equal(chargeRequests().length, 1)
  },

  async 'a charge that threw an error with a 4xx status is repeated with the same key'(shop) {
    const { buy, readState, chargeRequests } = await addProduct(shop)
    shop.provider.failures['/charges'].push(408)
    for (const status of [500, 201]) assert.equal((await buy()).status, status)
    assert.deepEqual(await readState(), ONE_SOLD)
    assert.equal(chargeRequests().length, 2)
  },

  async 'a response is replayed only for the same user and payload'(shop) {
    const { buy, readState } = await addProduct(shop)
    assert.equal((await buy({ body: { product: 'unknown' } })).status, 400)
    assert.deepEqual(await buy(), await buy())
    assert.equal((await buy({ secret: 'wrong' })).status, 401)
    assert.match((await buy({ body: { product: 'tea' } })).body, /KEY_REUSED/)
    assert.deepEqual(await readState(), ONE_SOLD)
    assert.match((await buy({ secret: 'secret-2' })).body, /"customer":"grace"/)
  },

  async 'a declined card returns the stock once, and a new attempt can pay'(shop) {
    const { buy, readState } = await addProduct(shop)
    shop.provider.failures['/charges'].push(402)
    for (const status of [402, 402]) assert.equal((await buy()).status, status)
    assert.deepEqual(await readState(), { orders: ['declined'], stock: 5, charges: 1 })
    assert.equal((await buy({ key: randomUUID() })).status, 201)
    const { orders, ...counts } = await readState()
    assert.deepEqual([orders.toSorted(), counts], [['declined', 'paid'], { stock: 4, charges: 2 }])
  },

  async 'a purchase invalidates the cached product'(shop) {
    const { product, buy } = await addProduct(shop)
    assert.equal(await fetchCachedStock(shop.urls[0], product), 5)
    await buy()
    assert.equal(await fetchCachedStock(shop.urls[0], product), 4)
  },

  async 'concurrent purchases sell the last item once'(shop) {
    const { buy, readState } = await addProduct(shop, 1)
    const buyUntilFinalResponse = (key: string) =>
      waitUntil('a final response', async () => (await buy({ key })).status !== 503, 60_000)
    await Promise.all(Array.from({ length: 6 }, () => buyUntilFinalResponse(randomUUID())))
    assert.deepEqual(await readState(), { ...ONE_SOLD, stock: 0 })
    assert.match((await buy()).body, /SOLD_OUT/)
  },
}

/**
 * Abandons an order after its charge, and checks that the shop's job completes it without charging again. Pass
 * `startJob` if the job's next run would come too late for this check.
 */
export async function checkAbandonedOrder(shop: Shop, startJob?: () => Promise<unknown>): Promise<void> {
  const { product, buy, readState, chargeRequests } = await addProduct(shop)
  shop.provider.failures['/shipments'].push(429)
  assert.equal((await buy()).status, 500)

  // Backdates the order, so that the job considers it abandoned.
  await shop.pool.query("update orders set created_at = now() - interval '1 hour' where product = $1", [product])
  await startJob?.()

  await waitUntil('the order is paid', async () => (await readState()).orders[0] === 'paid', 120_000)
  assert.equal(chargeRequests().length, 1)
}
