// A request can be rejected while its body is still arriving.
import { once } from 'node:events'
import { Agent, createServer, type IncomingMessage, type RequestListener, request } from 'node:http'
import { type AddressInfo, connect, type Socket } from 'node:net'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { getRequestListener } from '@hono/node-server'
import express from 'express'
import fastify from 'fastify'
import { Hono } from 'hono'
import { describe, expect, it, onTestFinished } from 'vitest'
import { expressIdempotent, fastifyIdempotent, fenced, honoIdempotent, idempotent } from '../../src/http/index.js'
import { DISCARD_BYTES_MAX } from '../../src/http/unread-body.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import { listen } from './servers.js'

const MIB = 2 ** 20
const options = { scope: () => 'ada', bodyBytesMax: 1_000 }
const KEY = { 'idempotency-key': 'k' }
const CHUNKED = { 'transfer-encoding': 'chunked' }
const CHUNK = Buffer.from(`${MIB.toString(16)}\r\n${'x'.repeat(MIB)}\r\n`)
const ok = () => new Response()

/** Like the adapters of React Router and SvelteKit, it pauses an unread body, and destroys a cancelled one. */
const listenerOf =
  (route: (request: Request) => Response | Promise<Response>): RequestListener =>
  async (req, res) => {
    const chunks = req[Symbol.asyncIterator]()
    const body = new ReadableStream({
      pull: (stream) => chunks.next().then(({ done, value }) => (done ? stream.close() : stream.enqueue(value))),
      cancel: () => void req.destroy(),
    })
    const init = { method: 'POST', headers: req.headers, body, duplex: 'half' } as RequestInit
    const response = await route(new Request('http://shop.test/', init))
    res.writeHead(response.status, Object.fromEntries(response.headers))
    await pipeline(Readable.from(response.body ?? []), res).catch(() => {})
  }

const honoApp = () => new Hono().post('/', honoIdempotent(memoryRecords(), options), ok)

async function fastifyListener(): Promise<RequestListener> {
  const app = fastify()
  app.addContentTypeParser('*', (_request, _body, done) => done(null))
  await app.post('/', fastifyIdempotent(memoryRecords(), options), async () => '').ready()
  return app.routing
}

describe.each<[string, number, object, () => RequestListener | Promise<RequestListener>]>([
  ['idempotent', 413, KEY, () => listenerOf(idempotent(memoryRecords(), options)(ok))],
  ['idempotent', 400, {}, () => listenerOf(idempotent(memoryRecords(), options)(ok))],
  ['fenced', 428, {}, () => listenerOf(fenced({ key: () => 'order', admit() {} })(ok))],
  ['Hono inside another framework', 413, KEY, () => listenerOf(honoApp().fetch)],
  ['Hono', 413, KEY, () => getRequestListener(honoApp().fetch, { overrideGlobalObjects: false })],
  ['Express', 413, KEY, () => express().use(expressIdempotent(memoryRecords(), options))],
  ['Fastify', 413, KEY, fastifyListener],
])('%s responds with %d', (_, status, key, create) => {
  const headers = { ...key, 'content-type': 'application/x-upload' }

  async function start(): Promise<{ host: string; port: number }> {
    const server = createServer(await create())
    // A blocked connection stays blocked.
    server.keepAliveTimeout = 0
    onTestFinished((await listen(server)).close)
    return { host: '127.0.0.1', port: (server.address() as AddressInfo).port }
  }

  async function startUpload(): Promise<Socket> {
    const socket = connect(await start()).on('error', () => {})
    const lines = Object.entries({ host: 'shop.test', ...headers, ...CHUNKED }).map((line) => line.join(': '))
    socket.write(`POST / HTTP/1.1\r\n${lines.join('\r\n')}\r\n\r\n`)
    return socket
  }

  it.each([
    ['an announced', { 'content-length': 8 * MIB }],
    ['a chunked', CHUNKED],
  ])('to %s upload, and to the next one', async (_, length) => {
    const [address, agent] = [await start(), new Agent({ keepAlive: true, maxSockets: 1 })]
    for (const _upload of ['first', 'next']) {
      const asked = request({ ...address, agent, method: 'POST', headers: { ...headers, ...length } })
      const [[response]] = await Promise.all([
        once(asked, 'response'),
        once(asked.end(Buffer.alloc(8 * MIB)), 'finish'),
      ])
      const text = Buffer.concat(await (response as IncomingMessage).toArray()).toString()
      expect([response.statusCode, JSON.parse(text).status]).toEqual([status, status])
    }
  })

  it('to a client that reads only after it has sent its whole upload', async () => {
    const socket = await startUpload()
    const upload = Buffer.concat([...Array(16).fill(CHUNK), Buffer.from('0\r\n\r\n')])
    expect(await new Promise((resolve) => socket.write(upload, resolve))).toBeFalsy()
    expect(String(await once(socket, 'data'))).toContain(`HTTP/1.1 ${status}`)
  })

  it('to an endless upload, and then closes its connection', async () => {
    const socket = await startUpload()
    const send = () => socket.write(CHUNK, (error) => error ?? send())
    send()
    expect(String(await once(socket, 'data'))).toContain(`HTTP/1.1 ${status}`)
    await new Promise((resolve) => socket.once('close', resolve))
  })
})

describe.each<[string, string, object, (app: Hono) => Hono]>([
  ['honoIdempotent', 'KEY_MISSING', {}, (app) => app.post('/', honoIdempotent(memoryRecords(), options), ok)],
  ['honoIdempotent', 'BODY_TOO_LARGE', KEY, (app) => app.post('/', honoIdempotent(memoryRecords(), options), ok)],
  ['idempotent', 'KEY_MISSING', {}, (app) => app.all('/', (c) => idempotent(memoryRecords(), options)(ok)(c.req.raw))],
  [
    'idempotent',
    'BODY_TOO_LARGE',
    KEY,
    (app) => app.all('/', (c) => idempotent(memoryRecords(), options)(ok)(c.req.raw)),
  ],
  [
    'fenced',
    'GRANT_MISSING',
    {},
    (app) => app.all('/', (c) => fenced({ key: () => 'order', admit() {} })(ok)(c.req.raw)),
  ],
])('a middleware wraps the rejection of %s with %s in an envelope', (_, code, key, addRoute) => {
  it.each([
    ['an announced', { 'content-length': MIB }],
    ['a chunked', CHUNKED],
  ])('and the client of %s upload can read all of it', async (_, length) => {
    const app = new Hono().use(async (c, next) => {
      await next()
      c.res = new Response(JSON.stringify({ requestId: 'r-1', error: await c.res.json() }), c.res)
    })
    const server = createServer(listenerOf(addRoute(app).fetch))
    onTestFinished((await listen(server)).close)
    const { port } = server.address() as AddressInfo
    const asked = request({ host: '127.0.0.1', port, method: 'POST', headers: { ...key, ...length } })
    const [response] = await once(asked.end(Buffer.alloc(MIB)), 'response')
    const text = Buffer.concat(await (response as IncomingMessage).toArray()).toString()
    expect(JSON.parse(text)).toMatchObject({ requestId: 'r-1', error: { code } })
  })
})

describe('a web-standard handler', () => {
  const post = (body: RequestInit['body'], headers: object) =>
    new Request('http://shop.test/', { method: 'POST', headers, body, duplex: 'half' } as RequestInit)

  it('discards a bounded part of an endless upload, and never cancels it', async () => {
    const [chunk, seen] = [new Uint8Array(MIB), { bytes: 0, isCancelled: false }]
    const endless = new ReadableStream({
      pull(controller) {
        seen.bytes += MIB
        if (seen.bytes > 2 * DISCARD_BYTES_MAX) controller.close()
        else controller.enqueue(chunk)
      },
      cancel() {
        seen.isCancelled = true
      },
    })
    const response = await idempotent(memoryRecords(), options)(ok)(post(endless, { ...KEY, ...CHUNKED }))
    expect(await response.json()).toMatchObject({ code: 'BODY_TOO_LARGE' })
    expect(seen.bytes).toBeLessThan(DISCARD_BYTES_MAX + 5 * MIB)
    expect(seen.isCancelled).toBe(false)
  })

  it('ends its response after 10 seconds if the upload stalls', async () => {
    const clock = new VirtualClock()
    const route = idempotent(memoryRecords(), { ...options, clock })(ok)
    const response = await route(post(new ReadableStream(), { ...KEY, 'content-length': String(MIB) }))
    const startMs = clock.monoMs()
    const text = await clock.advanceUntil(response.text())
    expect(clock.monoMs() - startMs).toBe(10_000)
    expect(JSON.parse(text)).toMatchObject({ code: 'BODY_TOO_LARGE' })
  })

  it('leaves the body of a rejected request to a middleware that reads it before the response is sent', async () => {
    const asked = post('tea', CHUNKED)
    const response = await idempotent(memoryRecords(), options)(ok)(asked)
    await new Promise((resolve) => setImmediate(resolve))
    expect(await asked.text()).toBe('tea')
    expect(await response.json()).toMatchObject({ code: 'KEY_MISSING' })
  })

  it('keeps the connection after it has rejected a short body', async () => {
    const response = await idempotent(memoryRecords(), options)(ok)(post('tea', { 'content-length': '3' }))
    expect([response.status, response.headers.get('connection')]).toEqual([400, null])
  })
})
