// Which parts of a request make its fingerprint. The transfer encoding and the version of Holdfast must not.
import { once } from 'node:events'
import { createServer, type IncomingMessage, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { gzipSync } from 'node:zlib'
import express from 'express'
import express4 from 'express4'
import fastify from 'fastify'
import { Hono } from 'hono'
import { describe, expect, it } from 'vitest'
import { expressIdempotent, fastifyIdempotent, honoIdempotent, idempotent } from '../../src/http/index.js'
import { fingerprintOfRequest } from '../../src/http/request-fingerprint.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { frameworks, listen } from './servers.js'

const scope = () => 'a'
const JSON_TYPE = 'application/json'

describe('the fingerprints of stored records', () => {
  const cases: [type: string, body: string, fingerprint: string][] = [
    [JSON_TYPE, '{"b":[1e2,null],"a":"é"}', 'c1370081fa335f4d12f35503ec106d3d5c0760bfa2a83880d9509f71716296d9'],
    ['text/plain', 'a b', '080c353a27015108efd72378c0ed9f27d87b79ea3e88816bd31436b924201747'],
    ['', '', '814e5b62fa1523f146b9632ad7faa13f138255d780f7108d18f9beb682bcbec4'],
  ] as const
  const form = 'title=a+b&amount=100&tags=x&tags=y'
  const forms = {
    asBytes: '6ac58f852afdff604c86794370710611c2d4bbbca5d0d1c8e017e478d406db2a',
    parsed: '4b47b9195e1c10b934c68b813778a7acd8d14c1117dd397b7aeb9ea19af2836b',
  }
  const post = (type: string, body: string): RequestInit => ({
    method: 'POST',
    headers: { 'idempotency-key': 'k', ...(type !== '' && { 'content-type': type }) },
    ...(body !== '' && { body }),
  })

  it.each([...cases, ['application/x-www-form-urlencoded', form, forms.asBytes]])(
    'stay the same in a web-standard handler: %s',
    async (type, body, fingerprint) => {
      const records = memoryRecords()
      const handler = idempotent(records, { scope })(() => new Response())
      await handler(new Request('http://shop.test/pay?x=1', post(type, body)))
      expect((await records.inspect('a:k'))?.fingerprint).toBe(`h1-${fingerprint}`)
    },
  )

  it.each([...cases, ['application/x-www-form-urlencoded', form, forms.parsed]])(
    'stay the same in Express: %s',
    async (type, body, fingerprint) => {
      for (const create of [express, express4]) {
        const records = memoryRecords()
        const app = create()
        app.use(create.json(), create.urlencoded({ extended: true }), create.text())
        app.use(expressIdempotent(records, { scope }), (_req, res) => void res.end())
        const { send, close } = await listen(createServer(app))
        await send('/pay?x=1', post(type, body))
        await close()
        // Express 4 has {} for a request without a body.
        if (create === express || body !== '') {
          expect((await records.inspect('a:k'))?.fingerprint).toBe(`h1-${fingerprint}`)
        }
      }
    },
  )
})

describe.each(frameworks)('$name', ({ start }) => {
  it('a body that is sent in chunks is the same as one with its length', async () => {
    const { shop, send, close } = await start(memoryRecords())
    const headers = { 'idempotency-key': 'k', 'content-type': JSON_TYPE }
    const chunks = ReadableStream.from([new TextEncoder().encode('{"amount"'), new TextEncoder().encode(':100}')])
    for (const body of ['{"amount":100}', chunks]) {
      const response = await send('/payments', { method: 'POST', headers, body, duplex: 'half' } as RequestInit)
      expect(response.status).toBe(201)
      await response.text()
    }
    expect(shop.effects).toBe(1)
    await close()
  })
})

describe.each([
  { name: 'Express 4', create: express4 },
  { name: 'Express 5', create: express },
])('$name', ({ create }) => {
  async function withApp(
    set: (app: express.Express, middleware: ReturnType<typeof expressIdempotent>) => void,
    test: (send: (init: RequestInit) => Promise<[number, string | null, string]>) => Promise<void>,
  ) {
    const app = create()
    set(app, expressIdempotent(memoryRecords(), { scope, bodyBytesMax: 1_000 }))
    const { send, close } = await listen(createServer(app))
    try {
      await test(async (init) => {
        const headers = { 'idempotency-key': 'k', ...init.headers }
        const response = await send('/', { method: 'POST', ...init, headers })
        return [response.status, response.headers.get('idempotency-replayed'), await response.text()]
      })
    } finally {
      await close()
    }
  }

  it('a body that the parser has decompressed is the same as a plain one', () =>
    withApp(
      (app, middleware) => app.use(create.json(), middleware, (req, res) => void res.json(req.body)),
      async (send) => {
        const body = '{"amount":100}'
        expect(await send({ body, headers: { 'content-type': JSON_TYPE } })).toEqual([200, null, body])
        const headers = { 'content-type': JSON_TYPE, 'content-encoding': 'gzip' }
        expect(await send({ body: new Uint8Array(gzipSync(body)), headers })).toEqual([200, 'true', body])
      },
    ))

  it('a body that no parser has read counts by its bytes, and the handler reads it as it came', () =>
    withApp(
      (app, middleware) => app.use(create.json(), middleware, (req, res) => void req.pipe(res)),
      async (send) => {
        const headers = { 'content-type': 'application/octet-stream' }
        const body = 'x'.repeat(1_000)
        expect(await send({ body, headers })).toEqual([200, null, body])
        expect(await send({ body, headers })).toEqual([200, 'true', body])
        expect((await send({ body: `${body.slice(1)}y`, headers }))[0]).toBe(422)
      },
    ))

  it('a parser may come after', () =>
    withApp(
      (app, middleware) => app.use(middleware, create.json(), (req, res) => void res.json(req.body)),
      async (send) => {
        const headers = { 'content-type': JSON_TYPE }
        expect(await send({ body: '{"a":1,"b":2}', headers })).toEqual([200, null, '{"a":1,"b":2}'])
        expect(await send({ body: '{"b":2,"a":1}', headers })).toEqual([200, 'true', '{"a":1,"b":2}'])
      },
    ))

  it('refuses a body that it would have to buffer beyond the limit, by its length or as it comes', () =>
    withApp(
      (app, middleware) => app.use(middleware, (_req, res) => void res.end()),
      async (send) => {
        const long = 'x'.repeat(1_001)
        for (const body of [long, ReadableStream.from([new TextEncoder().encode(long)])]) {
          const [status, , text] = await send({ body, duplex: 'half' } as RequestInit)
          expect([status, JSON.parse(text).detail]).toEqual([413, expect.stringContaining('1000 bytes')])
        }
      },
    ))

  it('one file under req.file counts, also where its parser leaves no body', () =>
    withApp(
      (app, middleware) => {
        app.use(async (req, _res, next) => {
          const chunks: Buffer[] = []
          for await (const chunk of req) chunks.push(chunk as Buffer)
          Object.assign(req, { file: { originalname: 'a.txt', buffer: Buffer.concat(chunks) } })
          next()
        })
        app.use(middleware, (_req, res) => void res.end('stored'))
      },
      async (send) => {
        const headers = { 'content-type': 'application/pdf' }
        expect(await send({ body: 'one', headers })).toEqual([200, null, 'stored'])
        expect(await send({ body: 'one', headers })).toEqual([200, 'true', 'stored'])
        expect((await send({ body: 'two', headers }))[0]).toBe(422)
      },
    ))

  it('refuses a body that another middleware has read, and of which nothing is left', () =>
    withApp(
      (app, middleware) => {
        app.use((req, _res, next) => void req.on('end', next).resume(), middleware)
        app.use((error: Error, _req: unknown, res: express.Response, _next: unknown) => void res.send(error.message))
      },
      async (send) => {
        const [, , text] = await send({ body: 'a', headers: { 'content-type': 'text/plain' } })
        expect(text).toContain('put this middleware before the one that reads it')
      },
    ))
})

it('Fastify: a body that a parser hands on as a stream counts by its bytes', async () => {
  const app = fastify()
  app.addContentTypeParser('*', (_request, payload, done) => done(null, payload))
  app.post('/', { ...fastifyIdempotent(memoryRecords(), { scope }) }, (request, reply) => {
    reply.send(request.body)
  })
  await app.listen({ port: 0, host: '127.0.0.1' })
  const { send } = await listen(app.server)
  const post = async (body: string) => {
    const headers = { 'idempotency-key': 'k', 'content-type': 'application/octet-stream' }
    const response = await send('/', { method: 'POST', headers, body })
    return [response.status, await response.text()]
  }
  expect(await post('one')).toEqual([200, 'one'])
  expect(await post('one')).toEqual([200, 'one'])
  expect((await post('two'))[0]).toBe(422)
  await app.close()
})

it('Hono: a body that a validator has read counts', async () => {
  const app = new Hono()
  app.use(async (c, next) => {
    await c.req.json()
    await next()
  })
  app.post('/', honoIdempotent(memoryRecords(), { scope }), async (c) => c.json(await c.req.json()))
  const post = async (body: string) => {
    const headers = { 'idempotency-key': 'k', 'content-type': JSON_TYPE }
    return (await app.request('/', { method: 'POST', headers, body })).status
  }
  expect([await post('{"a":1}'), await post('{ "a": 1 }'), await post('{"a":2}')]).toEqual([200, 200, 422])
})

it('a web-standard handler refuses a request whose body has been read', async () => {
  const handler = idempotent(memoryRecords(), { scope })(() => new Response())
  const read = new Request('http://shop.test/', { method: 'POST', headers: { 'idempotency-key': 'k' }, body: 'a' })
  await read.text()
  await expect(handler(read)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option: 'request.body' })
})

describe('a body that is known to be too long is refused at once, before it has come', () => {
  const headers = { 'idempotency-key': 'k', 'content-type': 'text/plain', 'content-length': '1001' }
  const options = { scope, bodyBytesMax: 1_000 }

  it('in a web-standard handler', async () => {
    const body = new ReadableStream({ pull: () => new Promise(() => {}) })
    const init = { method: 'POST', headers, body, duplex: 'half' } as RequestInit
    const handler = idempotent(memoryRecords(), options)(() => new Response())
    expect((await handler(new Request('http://shop.test/', init))).status).toBe(413)
  })

  it('in Express', async () => {
    const app = express()
    app.use(expressIdempotent(memoryRecords(), options))
    const server = createServer(app)
    const { close } = await listen(server)
    const asked = request({ port: (server.address() as AddressInfo).port, method: 'POST', headers })
    asked.flushHeaders()
    const [response] = (await once(asked, 'response')) as [IncomingMessage]
    expect(response.statusCode).toBe(413)
    asked.on('error', () => {}).destroy()
    await close()
  })
})

it('JSON bodies that are not UTF-8 are compared by their bytes', async () => {
  const handler = idempotent(memoryRecords(), { scope })(() => new Response())
  const headers = { 'idempotency-key': 'k', 'content-type': JSON_TYPE }
  const statusOf = async (byte: number) => {
    const body = Uint8Array.of(0x22, byte, 0x22)
    return (await handler(new Request('http://shop.test/pay', { method: 'POST', headers, body }))).status
  }
  expect([await statusOf(0xfe), await statusOf(0xfe), await statusOf(0xff)]).toEqual([200, 200, 422])
})

describe('an upload', () => {
  const head = { method: 'POST', target: '/', contentType: 'multipart/form-data' }

  it('that a parser gives as a File is compared by its content, name and type', async () => {
    const of = (content: string, name = 'a.txt', type = 'text/plain') =>
      fingerprintOfRequest(head, { file: new File([content], name, { type }) })
    expect(await of('a')).toBe(await of('a'))
    expect(new Set(await Promise.all([of('a'), of('b'), of('a', 'b.txt'), of('a', 'a.txt', 'text/csv')])).size).toBe(4)
  })

  it('whose path is not on this disk is compared by its size, but one that cannot be read is an error', async () => {
    const of = (path: string, size: number) => fingerprintOfRequest(head, {}, [{ path, size }])
    const here = import.meta.dirname
    expect(await of(`${here}/missing-1`, 1)).toBe(await of(`${here}/missing-2`, 1))
    expect(await of(`${here}/missing-1`, 1)).not.toBe(await of(`${here}/missing-1`, 2))
    await expect(of(here, 1)).rejects.toMatchObject({ code: 'EISDIR' })
  })
})
