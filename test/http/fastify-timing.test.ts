// The timing of Fastify's replies in cases that fastify-like-plain.test.ts does not generate: wrapped hooks, HTTP/2
// and single microtasks.
import { once } from 'node:events'
import { connect } from 'node:http2'
import { Readable } from 'node:stream'
import type { FastifyReply, RouteHandlerMethod, RouteShorthandOptions } from 'fastify'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { resolveSynchronously } from '../../src/http/fastify-timing.js'
import { type FastifyIdempotentHooks, fastifyIdempotent } from '../../src/http/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { FASTIFY_RELEASES } from './fastify-releases.js'

const KEY = { 'idempotency-key': 'k' }
const scope = (): string => 'ada'
const refuse = async (_request: unknown, reply: FastifyReply): Promise<void> => void reply.code(403).send()
const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

describe('resolveSynchronously', () => {
  it('passes its value synchronously through a chain of then, catch and finally', () => {
    const [onError, cleanUp, use] = [vi.fn(), vi.fn(), vi.fn()]
    void resolveSynchronously(1).then(String).then(undefined, onError).catch(onError).finally(cleanUp).then(use)
    expect([onError.mock.calls, cleanUp.mock.calls, use.mock.calls]).toEqual([[], [[]], [['1']]])
  })

  it('waits for a promise that a callback returns, and rejects if a callback throws', async () => {
    const later = resolveSynchronously(1).then(async (value) => value + 1)
    expect(await later.then(String)).toBe('2')
    await expect(resolveSynchronously('no number').then(BigInt)).rejects.toThrow(SyntaxError)
  })
})

describe.each(FASTIFY_RELEASES)('$name', ({ fastify }) => {
  function start(options: RouteShorthandOptions, handler: RouteHandlerMethod) {
    const app = fastify().post('/', options, handler)
    onTestFinished(() => app.close())
    return (headers: Record<string, string> = KEY) => app.inject({ method: 'POST', url: '/', headers })
  }

  type OnSend = FastifyIdempotentHooks['onSend']
  it.each<[string, (onSend: OnSend) => OnSend]>([
    [
      'passes on all arguments',
      (onSend) =>
        async (...all) =>
          onSend(...all),
    ],
    ['passes on three arguments', (onSend) => async (request, reply, payload) => onSend(request, reply, payload)],
    [
      'chains then, like a tracer',
      (onSend) =>
        (...all) =>
          onSend(...all).then(String),
    ],
    [
      'catches its own error',
      (onSend) =>
        (...all) =>
          onSend(...all)
            .then(String)
            .then(BigInt)
            .catch(() => all[2]),
    ],
  ])('behind a wrapper of onSend that %s, a response passes later hooks once', async (_, wrap) => {
    const hooks = fastifyIdempotent(memoryRecords(), { scope, required: false })
    const later = vi.fn((_request, _reply, body) => nextTurn().then(() => `[${body}]`))
    const post = start({ ...hooks, onSend: [wrap(hooks.onSend), later] }, async () => 'paid')
    for (const headers of [{}, KEY, KEY]) expect((await post(headers)).body).toBe('[paid]')
    expect(later).toHaveBeenCalledTimes(3)
  })

  it.each([200, 404, 502])('awaiting a reply with status %i ends after its stream has been read', async (status) => {
    const post = start(fastifyIdempotent(memoryRecords(), { scope }), async (_request, reply) => {
      let file = 'receipt'
      await reply.code(status).send(Readable.from([nextTurn().then(() => file)]))
      file = 'deleted'
    })
    expect((await post()).body).toBe('receipt')
  })

  it('reply.sent is true in every microtask between reply.send and the end of the response', async () => {
    const seen = new Set<string>()
    const post = start(fastifyIdempotent(memoryRecords(), { scope }), async (_request, reply) => {
      reply.send('paid')
      for (let microtask = 0; microtask < 1_000; microtask++) {
        seen.add(`sent: ${reply.sent}, written: ${reply.raw.headersSent}`)
        await null
      }
    })
    await post()
    expect([...seen]).toEqual(['sent: true, written: false', 'sent: true, written: true'])
  })

  it('reply.then calls back once if it is called before the response', async () => {
    const callBack = vi.fn()
    const post = start(fastifyIdempotent(memoryRecords(), { scope }), async (_request, reply) => {
      reply.then(callBack, callBack)
      return 'paid'
    })
    await post()
    await nextTurn()
    expect(callBack.mock.calls).toEqual([[]])
  })

  it('awaiting a reply rejects if its response is destroyed with an error', async () => {
    const [failure, awaited] = [new Error('the response broke'), deferred<unknown>()]
    const post = start(fastifyIdempotent(memoryRecords(), { scope }), (_request, reply) => {
      reply.then(() => awaited.resolve('sent'), awaited.resolve)
      reply.raw.destroy(failure)
    })
    await expect(post()).rejects.toThrow()
    expect(await awaited.promise).toBe(failure)
  })

  it('a refusal by an earlier hook does not reach the store, behind an async onSend hook', async () => {
    const records = memoryRecords()
    const begin = vi.fn(records.begin)
    const hooks = fastifyIdempotent({ ...records, begin }, { scope })
    const post = start({ preHandler: [refuse, hooks.preHandler], onSend: [async () => {}, hooks.onSend] }, () => 'paid')
    expect((await post()).statusCode).toBe(403)
    expect(begin).not.toHaveBeenCalled()
  })

  it('a refusal skips the handler on a route with two pairs of hooks', async () => {
    const [one, two] = [fastifyIdempotent(memoryRecords(), { scope }), fastifyIdempotent(memoryRecords(), { scope })]
    const handler = vi.fn()
    const post = start(
      { preHandler: [one.preHandler, two.preHandler, refuse], onSend: [one.onSend, two.onSend] },
      handler,
    )
    expect((await post()).statusCode).toBe(403)
    expect(handler).not.toHaveBeenCalled()
  })

  it('a transaction commits if its client hangs up on HTTP/2 while a later hook has the response', async () => {
    const hooks = fastifyIdempotent(memoryRecords(), { scope })
    const commit = vi.fn()
    const hungUp = deferred()
    const app = fastify({ http2: true })
    onTestFinished(() => app.close())
    app.addHook('preHandler', hooks.preHandler).addHook('onSend', hooks.onSend)
    app.addHook('onSend', async (_request, reply) => {
      session.destroy()
      await once(reply.raw, 'close').then(nextTurn)
      hungUp.resolve()
    })
    app.post('/', async (_request, reply) => void commit(await reply.code(201).send('paid')))
    const session = connect(await app.listen({ port: 0, host: '127.0.0.1' }))
    session
      .request({ ':method': 'POST', ...KEY })
      .on('error', () => {})
      .end()
    await hungUp.promise.then(nextTurn)
    expect(commit).toHaveBeenCalledOnce()
  })
})
