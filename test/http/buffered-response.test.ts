// To an Express handler, the buffered response behaves as Node's own does.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { text } from 'node:stream/consumers'
import express, { type RequestHandler } from 'express'
import express4 from 'express4'
import { describe, expect, it, onTestFinished } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { expressIdempotent } from '../../src/http/index.js'
import type { Records } from '../../src/idempotency/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { listen } from './servers.js'

const BYTES_MAX = 30_000

describe.each([
  { name: 'Express 4', create: express4 },
  { name: 'Express 5', create: express },
])('$name', ({ create }) => {
  async function start(handler: RequestHandler, records: Records = memoryRecords()) {
    const app = create()
    app.post('/flushed', (_req, res, next) => {
      res.set('content-length', '4').flushHeaders()
      next()
    })
    app.use(expressIdempotent(records, { scope: () => 'ada', responseBytesMax: BYTES_MAX }), handler)
    app.use(
      (error: Error, _req: unknown, res: express.Response, _next: unknown) => void res.status(500).json(error.message),
    )
    const server = createServer(app)
    const { send, close } = await listen(server)
    onTestFinished(close)
    return {
      read: async () => (await send('/', { method: 'POST', headers: { 'idempotency-key': 'k' } })).text(),
      sendRaw(path = '/') {
        const socket = connect((server.address() as AddressInfo).port, '127.0.0.1')
        socket.write(`POST ${path} HTTP/1.1\r\nHost: shop\r\nIdempotency-Key: k\r\nConnection: close\r\n\r\n`)
        return socket
      },
    }
  }

  it('a buffer that is refilled after the callback of write is sent and replayed with each of its contents', async () => {
    const { read } = await start(async (_req, res) => {
      const buffer = Buffer.alloc(2)
      for (const letter of 'ab') await new Promise((resolve) => res.write(buffer.fill(letter), resolve))
      res.end()
    })
    expect([await read(), await read()]).toEqual(['aabb', 'aabb'])
  })

  it.each([
    { rows: 1, bytes: BYTES_MAX + 1 },
    { rows: 20_000, bytes: 1 },
  ])(
    '$rows rows of $bytes bytes arrive once if the handler continues in the callback of write',
    async ({ rows, bytes }) => {
      const { read } = await start((_req, res) => {
        let written = 0
        const next = (): unknown => (written++ < rows ? res.write('x'.repeat(bytes), next) : res.end())
        next()
      })
      expect((await read()).length).toBe(rows * bytes)
    },
  )

  it.each([false, 0, Number.NaN])('res.end(%s) adds nothing to the response or its replay', async (chunk) => {
    const { read } = await start((_req, res) => {
      res.write('paid')
      res.end(chunk)
    })
    expect([await read(), await read()]).toEqual(['paid', 'paid'])
  })

  it('later wrappers of write and end still run above the size limit', async () => {
    const { read } = await start((_req, res) => {
      const [write, end] = [res.write.bind(res), res.end.bind(res)]
      Object.assign(res, { write: (chunk: string) => write(chunk.toUpperCase()), end: () => end('!') })
      res.write(' '.repeat(BYTES_MAX + 1))
      res.write('paid')
      res.end()
    })
    expect((await read()).trim()).toBe('PAID!')
  })

  it("an error handler's response after a write announces the length of the whole body", async () => {
    const { sendRaw } = await start((_req, res) => {
      res.write('row,')
      throw new Error('failed')
    })
    expect(await text(sendRaw())).toMatch(/ 500 .*content-length: 12\r\n.*\r\nrow,"failed"$/is)
  })

  it.each([204, 304])('a %i keeps its content-length, because Node drops its body', async (status) => {
    const { sendRaw } = await start((_req, res) => void res.writeHead(status, { 'content-length': 0 }).end('ignored'))
    expect(await text(sendRaw())).toContain('content-length: 0\r\n')
  })

  it('a body is sent even if earlier code has sent a content-length that is too small', async () => {
    const { sendRaw } = await start((_req, res) => void res.end('paid\n'))
    expect(await text(sendRaw('/flushed'))).toContain('\r\npaid')
  })

  it('a header that is set after a write is sent', async () => {
    const { sendRaw } = await start((_req, res) => {
      res.write('row')
      res.set('x-rows', '1').end()
    })
    expect(await text(sendRaw())).toMatch(/x-rows: 1.*row$/s)
  })

  it('the response closes if its client hangs up while it is being recorded', async () => {
    const [records, responded] = [memoryRecords(), deferred<express.Response>()]
    const finish: Records['finish'] = async (...args) => {
      const { req } = await responded.promise
      client.destroy()
      await once(req.socket, 'finish')
      await new Promise(setImmediate) // Node has called `destroy` by then
      return await records.finish(...args)
    }
    const { sendRaw, read } = await start((_req, res) => responded.resolve(res.end('paid')), { ...records, finish })
    const client = sendRaw()
    await once(await responded.promise, 'close')
    expect(await read()).toBe('paid')
  })
})
