// Checks the graceful shutdown that docs/guides/production.md describes, and that all applications in examples/ use.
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
export async function checkShutdown(server: Process, { read, write }: Routes): Promise<void> {
  async function sendHeaders() {
    const { authorization, path } = write
    const headers = { authorization, 'idempotency-key': randomUUID(), 'content-type': 'application/json' }
    const post = request(server.url + path, { method: 'POST', headers: { ...headers, expect: '100-continue' } })
    // "100 Continue" proves that the server has the request, and is waiting for its body.
    await once(post, 'continue')
    return post
  }

  const [slowRequest, stuckRequest] = await Promise.all([sendHeaders(), sendHeaders()])
  const stuckRequestError = once(stuckRequest, 'error')
  const { lastResponse } = await startKeepAliveTraffic(server.url + read)

  const firstExitCode = server.terminate()
  await waitUntilNotListening(server.url)
  const secondExitCode = server.terminate()
  const [response] = await once(slowRequest.end(JSON.stringify(write.body)), 'response')

  assert.equal(response.resume().statusCode, 201)
  assert.match(await lastResponse, /^HTTP\/1.1 200.*^connection: close/ims)
  assert.deepEqual(await Promise.all([firstExitCode, secondExitCode]), [0, 0])
  await stuckRequestError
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
  const server = await onlyProcess()
  await eventually('the job ships the order', () => provider.keys['/shipments'].includes(shipment))

  const exitCode = server.terminate()
  await waitUntilNotListening(server.url)
  respond()

  assert.equal(await exitCode, 0)
  const { rows } = await pool.query('select status from orders where id = $1', [id])
  assert.deepEqual(rows, [{ status: 'paid' }], 'the shutdown has cut off the job')
}
