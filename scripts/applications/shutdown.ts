// The shutdown that all applications of examples/ share with docs/guides/production.md.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { request } from 'node:http'
import { keepAliveTraffic, untilNotListening } from '../../test/servers/keep-alive.js'
import type { Process } from './application.js'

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
  const { lastResponse } = await keepAliveTraffic(started.url + read)

  const first = started.terminate()
  await untilNotListening(started.url)
  const second = started.terminate()
  const [response] = await once(slow.end(JSON.stringify(write.body)), 'response')
  assert.equal(response.resume().statusCode, 201)
  assert.match(await lastResponse, /^HTTP\/1.1 200.*^connection: close/ims)
  assert.deepEqual(await Promise.all([first, second]), [0, 0])
  await cutOff
}
