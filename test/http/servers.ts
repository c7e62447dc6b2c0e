// The test application on every framework. POST /payments has an effect, and the query can make its response fail,
// wait, be large or stream. It uses real sockets, since some framework behaviour shows only there.
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { Readable } from 'node:stream'
import { serve } from '@hono/node-server'
import express from 'express'
import express4 from 'express4'
import { Hono } from 'hono'
import { HTTPException } from 'hono/http-exception'
import {
  expressIdempotent,
  fastifyIdempotent,
  fastifyRun,
  honoIdempotent,
  type IdempotentOptions,
  idempotent,
} from '../../src/http/index.js'
import type { Records, RunInfo } from '../../src/idempotency/index.js'
import { type CreateFastify, FASTIFY_RELEASES } from './fastify-releases.js'

export interface Shop {
  /** How often the handler ran. */
  effects: number
  /** The runs that handlers received. */
  readonly runs: (RunInfo | undefined)[]
  /** Handlers wait for this before they respond. */
  gate: Promise<void>
}

export interface RunningApp {
  readonly shop: Shop
  send(path: string, init?: RequestInit): Promise<Response>
  close(): Promise<void>
}

type Options = Omit<IdempotentOptions<never>, 'scope'>

export interface Framework {
  readonly name: string
  start(records: Records, options?: Options): Promise<RunningApp>
}

/** A header that an earlier middleware sets, as CORS does. */
export const OUTER_HEADER = 'access-control-allow-origin'

const newShop = (): Shop => ({ effects: 0, runs: [], gate: Promise.resolve() })

/** The work of every handler. `how` comes from the query. */
async function sell(shop: Shop, run: RunInfo | undefined, how: string | null): Promise<{ id: number }> {
  shop.effects++
  shop.runs.push(run)
  await shop.gate
  if (how === 'throw') throw new Error('the handler failed')
  if (how === 'throw-404') throw new HTTPException(404, { message: 'no such account' })
  if (how === 'throw-503') throw new HTTPException(503, { message: 'the bank is closed' })
  if (how === 'never') await new Promise(() => {})
  return { id: shop.effects }
}

const statusOf = (how: string | null) => (how?.startsWith('status-') ? Number(how.slice(7)) : 201)
const emptyOf = (how: string) => Number(how.slice(6) || 204)
const LARGE = 'x'.repeat(5_000)
const BINARY = Uint8Array.from({ length: 256 }, (_, byte) => byte)

export async function listen(server: Server): Promise<Omit<RunningApp, 'shop'>> {
  if (!server.listening) await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const { port } = server.address() as AddressInfo
  return {
    send: (path, init) => fetch(`http://127.0.0.1:${port}${path}`, init),
    async close() {
      server.closeAllConnections()
      await new Promise((resolve) => server.close(resolve))
    },
  }
}

async function* streamed() {
  for (let i = 0; i < 5; i++) yield new TextEncoder().encode(`part ${i};`)
}

async function webHandler(shop: Shop, request: Request, run: RunInfo | undefined): Promise<Response> {
  const url = new URL(request.url)
  const how = url.searchParams.get('how')
  const body = request.method === 'GET' ? '' : await request.text()
  const sold = await sell(shop, run, how)
  const headers = { location: `/payments/${sold.id}`, 'x-seen': String(body.length) }
  if (how === 'large') return new Response(LARGE, { status: 201 })
  if (how === 'binary') return new Response(BINARY, { status: 201 })
  if (how?.startsWith('empty')) return new Response(null, { status: emptyOf(how), headers })
  if (how === 'stream') return new Response(ReadableStream.from(streamed()), { status: 201 })
  const response = Response.json(sold, { status: statusOf(how), headers })
  response.headers.append('set-cookie', 'session=secret')
  response.headers.append('set-cookie', 'theme=dark')
  response.headers.append('vary', 'accept')
  response.headers.append('vary', 'origin')
  return response
}

async function startExpress(create: typeof express, records: Records, options?: Options): Promise<RunningApp> {
  const shop = newShop()
  const app = create()
  app.use((_req, res, next) => {
    res.setHeader(OUTER_HEADER, '*')
    next()
  })
  app.use(create.json(), create.text(), create.raw({ type: 'application/octet-stream' }))
  app.use(
    expressIdempotent<express.Request>(records, { scope: (req) => req.get('x-tenant') ?? 'anonymous', ...options }),
  )
  app.all(['/payments', '/payments/:id'], (req, res, next) => {
    pay(req, res).catch(next) // Express 4 does not look at a handler's promise
  })
  const pay = async (req: express.Request, res: express.Response) => {
    const how = typeof req.query.how === 'string' ? req.query.how : null
    const sold = await sell(shop, res.locals.run, how)
    res.location(`/payments/${sold.id}`)
    if (how === 'large') {
      res.status(201)
      for (let i = 0; i < 5; i++) res.write(LARGE.slice(0, 1_000))
      res.end()
    } else if (how === 'binary') res.status(201).end(Buffer.from(BINARY))
    else if (how?.startsWith('empty')) res.status(emptyOf(how)).end()
    else if (how === 'stream') {
      res.writeHead(201, { 'content-type': 'text/plain' })
      Readable.from(streamed()).pipe(res)
    } else {
      res.append('set-cookie', 'session=secret')
      res.append('set-cookie', 'theme=dark')
      res.append('vary', 'accept')
      res.append('vary', 'origin')
      res.status(statusOf(how)).json(sold)
      if (how === 'late-throw') throw new Error('the audit log is down')
      if (how === 'twice') res.status(202).json('another answer')
    }
  }
  app.use((error: { status?: number }, _req: unknown, res: express.Response, next: express.NextFunction) => {
    if (res.headersSent) next(error)
    else res.status(error.status ?? 500).end('failed')
  })
  app.set('env', 'test') // then Express prints no errors
  return { shop, ...(await listen(createServer(app))) }
}

async function startFastify(fastify: CreateFastify, records: Records, options?: Options): Promise<RunningApp> {
  const shop = newShop()
  const app = fastify({ forceCloseConnections: true })
  const scope = (request: { headers: Record<string, string | string[] | undefined> }) =>
    String(request.headers['x-tenant'] ?? 'anonymous')
  app.addHook('onRequest', async (_request, reply) => void reply.header(OUTER_HEADER, '*'))
  app.addContentTypeParser('application/octet-stream', { parseAs: 'buffer' }, (_request, body, done) =>
    done(null, body),
  )
  app.route<{ Querystring: { how?: string } }>({
    method: ['GET', 'HEAD', 'POST', 'PUT', 'PATCH'],
    exposeHeadRoute: false,
    url: '/payments',
    ...fastifyIdempotent(records, { scope, ...options }),
    async handler(request, reply) {
      const how = request.query.how ?? null
      const sold = await sell(shop, fastifyRun(request), how)
      reply.code(201).header('location', `/payments/${sold.id}`)
      if (how === 'large') return reply.send(LARGE)
      if (how === 'binary') return reply.send(Buffer.from(BINARY))
      if (how?.startsWith('empty')) return reply.code(emptyOf(how)).send()
      if (how === 'stream') return reply.send(Readable.from(streamed()))
      reply.header('set-cookie', ['session=secret', 'theme=dark']).header('vary', 'accept, origin')
      reply.code(statusOf(how)).send(sold)
      if (how === 'late-throw') throw new Error('the audit log is down')
      if (how === 'twice') reply.code(202).send('another answer')
      return reply
    },
  })
  await app.listen({ port: 0, host: '127.0.0.1' })
  return { shop, ...(await listen(app.server)), close: () => app.close() }
}

export const frameworks: readonly Framework[] = [
  {
    name: 'web-standard handler',
    async start(records, options) {
      const shop = newShop()
      const handle = idempotent(records, {
        scope: (request) => request.headers.get('x-tenant') ?? 'anonymous',
        ...options,
      })
      const guarded = handle((request, run) => webHandler(shop, request, run))
      const server = createServer(async (req, res) => {
        const headers = new Headers()
        for (let i = 0; i < req.rawHeaders.length; i += 2)
          headers.append(req.rawHeaders[i] ?? '', req.rawHeaders[i + 1] ?? '')
        const hasBody = req.method !== 'GET' && req.method !== 'HEAD'
        const controller = new AbortController()
        res.once('close', () => controller.abort())
        const init = {
          method: req.method ?? 'GET',
          headers,
          signal: controller.signal,
          ...(hasBody && { body: Readable.toWeb(req), duplex: 'half' }),
        }
        try {
          const response = await guarded(new Request(`http://shop.test${req.url}`, init as RequestInit))
          res.statusCode = response.status
          res.setHeader(OUTER_HEADER, '*')
          for (const [name, value] of response.headers) res.appendHeader(name, value)
          if (response.body === null) res.end()
          else Readable.fromWeb(response.body as never).pipe(res)
        } catch {
          res.statusCode = 500
          res.end()
        }
      })
      return { shop, ...(await listen(server)) }
    },
  },
  { name: 'Express 4', start: (records, options) => startExpress(express4, records, options) },
  { name: 'Express 5', start: (records, options) => startExpress(express, records, options) },
  ...FASTIFY_RELEASES.map(
    ({ name, fastify }): Framework => ({ name, start: (records, options) => startFastify(fastify, records, options) }),
  ),
  {
    name: 'Hono 4 on Node',
    async start(records, options) {
      const { shop, app } = honoShop(records, options)
      const server = serve({ fetch: app.fetch, port: 0, hostname: '127.0.0.1' }) as Server
      if (!server.listening) await new Promise((resolve) => server.once('listening', resolve))
      return { shop, ...(await listen(server)) }
    },
  },
  {
    name: 'Hono 4 by fetch',
    async start(records, options) {
      const { shop, app } = honoShop(records, options)
      const send = async (path: string, init?: RequestInit) => {
        const request = new Request(`http://shop.test${path}`, init)
        const gone = new Promise<never>((_, reject) => {
          request.signal.addEventListener('abort', () => reject(request.signal.reason))
        })
        return await Promise.race([app.fetch(request), gone])
      }
      return { shop, send, async close() {} }
    },
  },
]

function honoShop(records: Records, options?: Options) {
  const shop = newShop()
  const app = new Hono<{ Variables: { run: RunInfo } }>()
  app.use(async (c, next) => {
    c.res.headers.set(OUTER_HEADER, '*')
    await next()
  })
  app.use(honoIdempotent(records, { scope: (c) => c.req.raw.headers.get('x-tenant') ?? 'anonymous', ...options }))
  app.all('/payments/:id?', (c) => webHandler(shop, c.req.raw, c.get('run')))
  app.onError((error, c) => c.text('failed', error instanceof HTTPException ? error.status : 500))
  return { shop, app }
}
