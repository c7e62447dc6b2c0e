// The shutdown that all applications of examples/ share with docs/guides/production.md.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { request } from 'node:http'
import { startKeepAliveTraffic, waitUntilNotListening } from '../../test/servers/keep-alive.js'
import { eventually, type Process } from './application.js'
import type { Shop } from './checkout-cases.js'

interface Routes {
  /** A path that responds with 200. */
  readonly read: string
  /** A POST that takes a lock, and responds with 201. */
  readonly write: { readonly path: string; readonly authorization: string; readonly body: object }
}

export const SHOP_ROUTES: Routes = {
  read: '/products/tea',
  write: { path: '/checkout', authorization: 'Bearer secret-1', body: { product: 'tea' } },
}

/**
 * Two signals arrive while a proxy keeps using its connection, and two requests are under way. One of them then sends
 * its body and takes its lock. The other never finishes.
 */
export async function checkShutdown(started: Process, { read, write }: Routes): Promise<void> {
  async function begin(key: string) {
    const { authorization, path } = write
    const headers = { authorization, 'idempotency-key': key, 'content-type': 'application/json' }
    const post = request(started.url + path, { method: 'POST', headers: { ...headers, expect: '100-continue' } })
    await once(post, 'continue')
    return post
  }
  const [slow, stuck] = await Promise.all([begin('slow'), begin('stuck')])
  const cutOff = once(stuck, 'error')
  const { lastResponse } = await startKeepAliveTraffic(started.url + read)

  const first = started.terminate()
  await waitUntilNotListening(started.url)
  const second = started.terminate()
  const [response] = await once(slow.end(JSON.stringify(write.body)), 'response')
  assert.equal(response.resume().statusCode, 201)
  assert.match(await lastResponse, /^HTTP\/1.1 200.*^connection: close/ims)
  assert.deepEqual(await Promise.all([first, second]), [0, 0])
  await cutOff
}

/**
 * SIGTERM arrives while the job waits for the provider. The job then marks its order as paid, which needs the
 * application's pool. `onlyProcess` returns the shop's one running process.
 */
export async function checkJobAtShutdown(
  { pool, provider }: Shop,
  onlyProcess: () => Process | Promise<Process>,
): Promise<void> {
  const id = randomUUID()
  const shipment = `shipment-${id}`
  let respond = () => {}
  provider.delays.set(shipment, new Promise<void>((resolve) => (respond = resolve)))
  await pool.query(
    `insert into orders (id, customer, product, cents, created_at)
    values ($1, 'ada', 'tea', 350, now() - interval '1 hour')`,
    [id],
  )
  const started = await onlyProcess()
  await eventually('the job ships the order', () => provider.keys['/shipments'].includes(shipment))

  const exitCode = started.terminate()
  await waitUntilNotListening(started.url)
  respond()
  assert.equal(await exitCode, 0)
  const { rows } = await pool.query('select status from orders where id = $1', [id])
  assert.deepEqual(rows, [{ status: 'paid' }], 'the shutdown has cut off the job')
}
