// The middleware is invisible to a first request, and a replay equals the first response. Each way to respond runs with
// and without the middleware, for each size and each place of compression. These differences are documented:
//
// 1. A buffered response is framed anew, so `Content-Length` and `Transfer-Encoding` can differ. So can the choice of an
//    earlier compression, which depends on the length. Bodies are therefore compared after decoding.
// 2. A replay has `Idempotency-Replayed`, its own `Date`, and no cookies.
// 3. A response above `responseBytesMax` is not recorded, so its retry gets `UNKNOWN_OUTCOME`.
// 4. If the handler sets no `Content-Type`, or responds with 204, the framework chooses that header by the kind of body.
//    The `Vary` of compression follows from it.
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { type IncomingMessage, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { gunzipSync } from 'node:zlib'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { seededRandom } from '../../src/testing/index.js'
import { COMPRESSIONS, RESPONSE_BYTES_MAX, type ResponsePlan, responders } from './responders.js'
import { listen } from './servers.js'

const random = seededRandom(1)
/** The largest size fills the buffers of Node's streams, even when it is compressed. */
const SIZES = [0, 1, RESPONSE_BYTES_MAX - 1, RESPONSE_BYTES_MAX, RESPONSE_BYTES_MAX + 1, 120_000]
const UNTYPED = { location: '/orders/7', 'set-cookie': 'theme=dark' }
const TYPED = { ...UNTYPED, 'content-type': 'text/plain; charset=utf-8' }
const CONTENTS = [
  ...SIZES.map((bytes, i) => ({ status: [200, 201, 500][i % 3] ?? 200, headers: TYPED, parts: partsOf(bytes) })),
  { status: 204, headers: TYPED, parts: [] },
  { status: 200, headers: UNTYPED, parts: partsOf(10) },
  { status: 200, headers: UNTYPED, parts: [] },
]
const FRAMING = ['content-length', 'transfer-encoding', 'content-encoding', 'date']

/** Random text of so many bytes of UTF-8, in up to four parts. */
function partsOf(bytes: number): string[] {
  const start = bytes < 3 ? '' : '€'
  const codes = Array.from({ length: bytes - Buffer.byteLength(start) }, () => 33 + Math.floor(94 * random.unit()))
  const text = start + Buffer.from(codes).toString()
  const cuts = [0, random.unit(), random.unit(), random.unit()]
    .map((at) => Math.floor(at * text.length))
    .sort((a, b) => a - b)
  return cuts.map((from, i) => text.slice(from, cuts[i + 1])).filter((part) => part !== '')
}

const digestOf = (body: Buffer | string): string =>
  `${Buffer.byteLength(body)} bytes, ${createHash('sha1').update(body).digest('hex')}`

async function post(port: number, path: string, key: number, ignored: readonly string[]) {
  const headers = { 'idempotency-key': key, 'accept-encoding': 'gzip' }
  const sent = request({ host: '127.0.0.1', port, path, method: 'POST', headers }).end()
  const response: IncomingMessage = (await once(sent, 'response'))[0]
  const encoded = Buffer.concat(await response.toArray())
  const body = response.headers['content-encoding'] === 'gzip' && encoded.length > 0 ? gunzipSync(encoded) : encoded
  const compared = Object.fromEntries(Object.entries(response.headers).filter(([name]) => !ignored.includes(name)))
  return { encoded, body, seen: { status: response.statusCode, headers: compared, digest: digestOf(body) } }
}

describe.each(responders)('$name', ({ stylesWith, create }) => {
  describe.each(COMPRESSIONS)('with compression %s', (compression) => {
    let plan: ResponsePlan
    let [port, key, runs] = [0, 0, 0]
    let close: () => Promise<void>
    beforeAll(async () => {
      const server = await create(compression, () => {
        runs++
        return plan
      })
      close = (await listen(server)).close
      port = (server.address() as AddressInfo).port
    })
    afterAll(() => close())

    it.each(stylesWith(compression))('%s arrives as without the middleware, and is replayed', async (style) => {
      for (const { status, headers, parts } of CONTENTS) {
        plan = { style, status, parts, headers }
        const digest = digestOf(parts.join(''))
        const which = `${status} with ${digest}`
        const ignored = headers === TYPED && status !== 204 ? FRAMING : [...FRAMING, 'content-type', 'vary']
        const plain = await post(port, '/plain', ++key, ignored)
        expect(plain.seen, which).toMatchObject({ status, digest })

        runs = 0
        const first = await post(port, '/protected', key, ignored)
        expect(first.seen, which).toEqual(plain.seen)

        const retry = await post(port, '/protected', key, ignored)
        const recorded = compression === 'nearer to the handler' ? first.encoded : first.body
        const replayed = { ...first.seen.headers, 'idempotency-replayed': 'true', 'set-cookie': undefined }
        if (recorded.length > RESPONSE_BYTES_MAX) expect(String(retry.body), which).toContain('UNKNOWN_OUTCOME')
        else expect(retry.seen, which).toEqual({ ...first.seen, headers: replayed })
        expect(runs, which).toBe(1)
      }
    })
  })
})
