// Errors that come when a response has been sent, or while it is being sent. The runner fails on an unhandled rejection.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { Readable } from 'node:stream'
import { text } from 'node:stream/consumers'
import compression from 'compression'
import express from 'express'
import express4 from 'express4'
import fastify, { type FastifyInstance } from 'fastify'
import { describe, expect, it, onTestFinished } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { expressIdempotent, fastifyIdempotent, type IdempotentOptions } from '../../src/http/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import { listen } from './servers.js'

const POST = { method: 'POST', headers: { 'idempotency-key': 'k' } }
/** How long an unfinished response may take to end after an error. */
const UNFINISHED_MS = 2_000
const failure = new Error('it fails')
const fail = () => {
  throw failure
}

describe.each([
  { name: 'Express 4', create: express4 },
  { name: 'Express 5', create: express },
])('$name', ({ create }) => {
  async function start(handler: express.RequestHandler, options: Partial<IdempotentOptions<unknown>> = {}) {
    const [app, reported, handled] = [create(), deferred<unknown>(), [] as unknown[]]
    const responses: express.Response[] = []
    app.use((req, res, next) => {
      responses.push(res.set('link', ['</a>', '</b>']))
      next()
      if (req.headers['times-out']) res.status(503).end() // while the middleware waits for the store
    })
    const settings = { scope: () => 'a', onError: reported.resolve, ...options }
    app.post('/', expressIdempotent(memoryRecords(), settings), handler)
    app.use((error: unknown, _req: unknown, res: express.Response, _next: unknown) => {
      handled.push(error)
      res.status(500).end()
    })
    const { send, close } = await listen(createServer(app))
    onTestFinished(close)
    const timeOut = () => send('/', { ...POST, headers: { ...POST.headers, 'times-out': 'yes' } })
    return { post: () => send('/', POST), timeOut, reported: reported.promise, handled, responses }
  }
  const created: express.RequestHandler = (_req, res) => void res.status(201).end()

  it('a replay that comes after a timeout goes to onError, and the next request gets it', async () => {
    const { post, timeOut, reported, handled, responses } = await start(created)
    await post()
    await timeOut()
    expect(await reported).toMatchObject({ code: 'ERR_HTTP_HEADERS_SENT' })
    await post()
    expect(responses.map(({ statusCode }) => statusCode)).toEqual([201, 503, 201])
    expect(handled).toEqual([])
  })

  it('an error of scope after a timeout goes to onError, which may itself reject', async () => {
    const reported = deferred<unknown>()
    const onError = async (error: unknown) => {
      reported.resolve(error)
      fail()
    }
    const { timeOut, handled } = await start(created, { scope: fail, onError })
    await timeOut()
    expect([await reported.promise, handled]).toEqual([failure, []])
  })

  it('a handler that starts after a timeout sees that the response was sent', async () => {
    const seen = deferred<boolean[]>()
    const { timeOut } = await start((_req, res) => seen.resolve([res.headersSent, res.writableEnded]))
    await timeOut()
    expect(await seen.promise).toEqual([true, true])
  })

  it('an error before any header was sent goes to the error handler immediately, with only the earlier headers', async () => {
    const options = { decide: fail, clock: new VirtualClock() }
    const { post } = await start((_req, res) => void res.location('/orders/7').append('link', '</c>').end(), options)
    const { status, headers } = await post()
    expect([status, headers.get('link'), headers.get('location')]).toEqual([500, '</a>, </b>', null])
  })

  it('an error while the buffered response is sent goes to the error handler', async () => {
    const { post, handled } = await start((_req, res) => void Object.assign(res, { statusCode: 42 }).end())
    expect((await post()).status).toBe(500)
    expect(handled).toMatchObject([{ code: 'ERR_HTTP_INVALID_STATUS_CODE' }])
  })

  it('an error while a large response is streamed goes to onError, and the response arrives', async () => {
    const stream: express.RequestHandler = (_req, res) => void Readable.from(['too ', 'long']).pipe(res)
    const { post, reported } = await start(stream, { responseBytesMax: 2, decide: fail })
    expect([await (await post()).text(), await reported]).toEqual(['too long', failure])
  })

  /** Passes errors on to Express's own error handler, which closes the connection if the headers are sent. */
  async function startBehind(
    earlier: express.RequestHandler,
    options: Partial<IdempotentOptions<unknown>>,
    handler: express.RequestHandler = (_req, res) => void res.end('paid'),
  ) {
    const [app, clock, reported, handled] = [create(), new VirtualClock(), deferred<unknown>(), [] as unknown[]]
    const settings = { scope: () => 'a', clock, onError: reported.resolve, ...options }
    app.post('/', earlier, expressIdempotent(memoryRecords(), settings), handler)
    app.use((error: unknown, _req: unknown, _res: unknown, next: express.NextFunction) => {
      handled.push(error)
      next(error)
    })
    app.get('/', (_req, res) => void res.end('next response'))
    const server = createServer(app)
    const { send, close } = await listen(server)
    onTestFinished(close)
    return {
      read: async () => (await send('/', POST)).text(),
      port: (server.address() as AddressInfo).port,
      clock,
      handled,
      reported: reported.promise,
    }
  }
  const flush: express.RequestHandler = (_req, res, next) => {
    res.flushHeaders()
    next()
  }

  it.each([
    ['an error of scope', { scope: fail }],
    ['an error of decide', { decide: fail }],
    ['a missing key', { header: 'Other-Key' }],
  ])(
    '%s after only the headers were sent goes to onError, and closes the connection after two seconds',
    async (_, options) => {
      const { read, clock, reported, handled } = await startBehind(flush, options)
      const closed = expect(read()).rejects.toThrow('terminated')
      const error = await reported
      await clock.advance(UNFINISHED_MS - 1)
      expect(handled).toEqual([])
      await clock.advance(1)
      await closed
      expect(handled).toEqual([error])
    },
  )

  it.each([
    [200, {}],
    [200, { etag: '"1"' }],
    [503, {}],
  ])(
    'a replay after only the status %i and the headers %j were sent closes the connection',
    async (status, headers) => {
      const { read, clock, reported } = await startBehind(
        (req, res, next) => flush(req, res.status(status).set(headers), next),
        {},
      )
      expect(await read()).toBe('paid')
      const closed = expect(read()).rejects.toThrow('terminated')
      await reported
      await clock.advance(UNFINISHED_MS)
      await closed
    },
  )

  it.each([
    { owner: 'earlier code', options: { scope: fail }, endsAfterMs: UNFINISHED_MS - 1 },
    { owner: 'the handler', options: { responseBytesMax: 2, decide: fail }, endsAfterMs: 10 * UNFINISHED_MS },
  ])(
    'a response that $owner streams until $endsAfterMs ms after an error arrives whole',
    async ({ owner, options, endsAfterMs }) => {
      const begun = deferred<express.Response>()
      const stream: express.RequestHandler = (_req, res, next) => {
        res.write('too ')
        begun.resolve(res)
        if (owner === 'earlier code') next()
      }
      const { read, clock, reported, handled } = await startBehind(
        owner === 'earlier code' ? stream : flush,
        options,
        stream,
      )
      const body = read()
      const [res] = await Promise.all([begun.promise, reported])
      await clock.advance(endsAfterMs)
      res.end('long')
      await clock.advance(UNFINISHED_MS)
      expect([await body, handled]).toEqual(['too long', []])
    },
  )

  it('a 200 that earlier code has sent arrives whole after an error, although it is still being compressed', async () => {
    const [body, compress] = ['paid'.repeat(10_000), compression()]
    const sendEarly: express.RequestHandler = (req, res, next) =>
      compress(req, res, () => {
        res.send(body)
        next()
      })
    const { read } = await startBehind(sendEarly, { scope: fail })
    expect(await read()).toBe(body)
  })

  it.each([
    [200, 'before the middleware'],
    [503, 'during the middleware'],
    [200, 'before the middleware, behind a slow wrapper,'],
    [503, 'before the middleware, behind a slow wrapper,'],
    [200, 'during the middleware, behind a slow wrapper,'],
  ])('a %i that has ended %s arrives whole after an error, and its connection stays usable', async (status, when) => {
    const reported = deferred<unknown>()
    const timeOut: express.RequestHandler = (_req, res, next) => {
      const end = res.end.bind(res)
      if (when.includes('wrapper'))
        Object.assign(res, { end: (body: string) => reported.promise.then(() => end(body)) })
      if (!when.includes('before')) next()
      res.writeHead(status).end('timed out')
      if (when.includes('before')) next()
    }
    const { port, clock } = await startBehind(timeOut, { scope: fail, onError: reported.resolve })
    const socket = connect(port, '127.0.0.1')
    socket.write('POST / HTTP/1.1\r\nHost: shop\r\nIdempotency-Key: k\r\n\r\n')
    await Promise.all([reported.promise, once(socket, 'readable')])
    await clock.advance(UNFINISHED_MS)
    socket.write('GET / HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n')
    expect(await text(socket)).toMatch(/timed out.*next response$/s)
  })
})

describe('Fastify', () => {
  async function start(set: (app: FastifyInstance) => void) {
    const app = fastify()
    onTestFinished(() => app.close())
    set(app)
    await app.ready()
    return () => app.inject({ ...POST, method: 'POST', url: '/' })
  }
  async function* failing(error: Error) {
    yield 'the first part'
    throw error
  }

  describe.each(["Fastify's", "the application's"])('with %s error handler', (owner) => {
    it.each<[string, () => unknown]>([
      ['a failing stream', () => Readable.from(failing(failure))],
      ['a failing web stream', () => new ReadableStream({ pull: fail })],
      ['a Response with a failing body', () => new Response(new ReadableStream({ pull: fail }))],
      ['an object as text', () => ({})],
    ])('%s gets 500, and leaves the outcome unknown', async (_, payload) => {
      const post = await start((app) => {
        if (owner !== "Fastify's") app.setErrorHandler((_error, _request, reply) => reply.code(500).send('sorry'))
        const hooks = fastifyIdempotent(memoryRecords(), { scope: () => 'a' })
        app.post('/', hooks, async (_request, reply) => reply.type('text/plain').send(payload()))
      })
      expect((await post()).statusCode).toBe(500)
      expect((await post()).json()).toMatchObject({ code: 'UNKNOWN_OUTCOME' })
    })
  })

  it('a stream that fails with a 4xx status frees the key', async () => {
    const payloads = [Readable.from(failing(Object.assign(new Error('missing'), { statusCode: 404 }))), 'found']
    const hooks = fastifyIdempotent(memoryRecords(), { scope: () => 'a' })
    const post = await start((app) => app.post('/', hooks, async () => payloads.shift()))
    expect([(await post()).statusCode, (await post()).body]).toEqual([404, 'found'])
  })

  it('an error of scope after a timeout goes to onError', async () => {
    const [reported, timedOut, waiting] = [deferred<unknown>(), deferred(), deferred()]
    const scope = () => {
      waiting.resolve()
      return timedOut.promise.then(fail)
    }
    const post = await start((app) => {
      app.addHook('onRequest', async (_request, reply) => void waiting.promise.then(() => void reply.code(503).send()))
      app.post('/', fastifyIdempotent(memoryRecords(), { scope, onError: reported.resolve }), () => 'paid')
    })
    expect((await post()).statusCode).toBe(503)
    timedOut.resolve()
    expect(await reported.promise).toBe(failure)
  })
})
