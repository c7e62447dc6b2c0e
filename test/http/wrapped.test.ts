// Frameworks pass their own request objects, and further arguments such as a route's parameters.
import { createServer } from 'node:http'
import { getRequestListener } from '@hono/node-server'
import { Hono } from 'hono'
import { describe, expect, expectTypeOf, it, onTestFinished } from 'vitest'
import {
  type FencedHandler,
  fenced,
  formatGrant,
  honoIdempotent,
  type IdempotentHandler,
  idempotent,
} from '../../src/http/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { collectGarbage } from './garbage.js'
import { listen } from './servers.js'

const options = { scope: () => 'ada', bodyBytesMax: 1_000 }
const headers = { 'idempotency-key': 'k' }
const post = (body: RequestInit['body'], init?: RequestInit) =>
  new Request('http://shop.test/', { method: 'POST', headers, body, duplex: 'half', ...init } as RequestInit)

/** Forwards every member to `inner`, but has none of its private state, which `new Request(wrapper)` reads. */
function wrap(inner: Request, overrides: Partial<Request> = {}): Request {
  return new Proxy(Object.create(Request.prototype), {
    get(_, name) {
      const value = Reflect.get(overrides, name) ?? (typeof name === 'string' ? Reflect.get(inner, name) : undefined)
      return typeof value === 'function' ? value.bind(inner) : value
    },
  })
}

type Handler = (request: Request) => Promise<Response>

describe.each<[string, (handler: Handler) => Handler]>([
  ['idempotent', (handler) => idempotent(memoryRecords(), options)(handler)],
  [
    'honoIdempotent',
    (handler) => {
      const app = new Hono().post('/', honoIdempotent(memoryRecords(), options), (c) => handler(c.req.raw))
      return async (request) => await app.fetch(request)
    },
  ],
])('%s', (_, protect) => {
  it("the handler gets the framework's own request with its body, and a retry gets a replay", async () => {
    const received: Request[] = []
    const route = protect(async (request) => {
      received.push(request)
      return new Response(await request.text())
    })
    const request = wrap(post('tea'))
    expect(await (await route(request)).text()).toBe('tea')
    const retry = await route(wrap(post('tea')))
    expect([await retry.text(), retry.headers.get('idempotency-replayed')]).toEqual(['tea', 'true'])
    expect((await route(wrap(post('coffee')))).status).toBe(422)
    expect(received.map((one) => one === request)).toEqual([true])
  })

  it('a wrapped request with a body of exactly the limit reaches the handler', async () => {
    const route = protect(async (request) => new Response(await request.text()))
    expect(await (await route(wrap(post('x'.repeat(1_000))))).text()).toHaveLength(1_000)
  })

  // In Node 20.19.0, `clone` cancels the body of the original once the clone has been collected.
  const clones = new FinalizationRegistry<WeakRef<ReadableStream>>((body) => {
    if (body.deref()?.locked === false) void body.deref()?.cancel()
  })
  function cloneAsNode20_19(this: Request): Request {
    const clone = this.clone()
    clones.register(clone, new WeakRef(this.body as ReadableStream))
    return clone
  }

  it.each([
    ["this Node's request", () => post('tea')],
    ['a request that is cancelled with its clone', () => wrap(post('tea'), { clone: cloneAsNode20_19 })],
  ])('the handler can read the body of %s after a garbage collection', async (_, create) => {
    const route = protect(async (request) => {
      await collectGarbage()
      return new Response(await request.text())
    })
    expect(await (await route(create())).text()).toBe('tea')
  })
})

it("honoIdempotent protects a route on Hono's server for Node when that leaves the global Request alone", async () => {
  let runs = 0
  const app = new Hono().post('/', honoIdempotent(memoryRecords(), options), async (c) =>
    c.text(`${await c.req.text()} ${++runs}`),
  )
  const { send, close } = await listen(createServer(getRequestListener(app.fetch, { overrideGlobalObjects: false })))
  onTestFinished(close)
  const buy = (body: string) => send('/', { method: 'POST', headers, body })
  expect([await (await buy('tea')).text(), await (await buy('tea')).text()]).toEqual(['tea 1', 'tea 1'])
  expect((await buy('x'.repeat(1_001))).status).toBe(413)
})

it('the header in which a NextResponse repeats its cookies is not recorded', async () => {
  const cookies = { 'set-cookie': 'session=secret', 'x-middleware-set-cookie': 'session=secret' }
  const route = idempotent(memoryRecords(), options)(() => new Response(null, { headers: cookies }))
  await route(post('tea'))
  expect([...(await route(post('tea'))).headers]).toEqual([['idempotency-replayed', 'true']])
})

describe("a route's further arguments", () => {
  type ShopRequest = Request & { readonly shop?: string }
  type Context = { params: Promise<{ id: string }> }
  const context = { params: Promise.resolve({ id: '7' }) }
  const grant = formatGrant({ key: 'order', token: 3, claim: 'c', holder: '' })
  const handle = () => idempotent(memoryRecords(), { ...options, required: false })
  const guard = fenced({ key: () => 'order', admit() {}, missing: 'pass' })

  it.each([
    ['with a key', headers, 'ada:k'],
    ['without a key', {}, null],
  ])('idempotent passes them after the run, for a request %s', async (_, headers, key) => {
    const route = handle()(async (_request: ShopRequest, run, { params }: Context, more: number) =>
      Response.json([run?.key, await params, more]),
    )
    expectTypeOf(route).toEqualTypeOf<(request: ShopRequest, context: Context, more: number) => Promise<Response>>()
    expect(await (await route(post('tea', { headers }), context, 1)).json()).toEqual([key, { id: '7' }, 1])
  })

  it.each([
    ['with a grant', { 'fencing-grant': grant }, 3],
    ['without a grant', {}, null],
  ])('fenced passes them after the grant, for a request %s', async (_, headers, token) => {
    const route = guard(async (_request: ShopRequest, grant, { params }: Context) =>
      Response.json([grant?.token, await params]),
    )
    expectTypeOf(route).toEqualTypeOf<(request: ShopRequest, context: Context) => Promise<Response>>()
    expect(await (await route(post('tea', { headers }), context)).json()).toEqual([token, { id: '7' }])
  })

  it('inside fenced, the handler of idempotent gets the run, the grant and then the context', async () => {
    const route = guard(
      handle()(async (_request, run, grant: { token: number } | undefined, { params }: Context) =>
        Response.json([run?.key, grant?.token, await params]),
      ),
    )
    const response = await route(post('tea', { headers: { ...headers, 'fencing-grant': grant } }), context)
    expect(await response.json()).toEqual(['ada:k', 3, { id: '7' }])
  })
})

describe('a function with the type of a wrapper needs no annotations', () => {
  const guard = fenced({ key: () => 'order', admit() {}, missing: 'pass' })
  const handle = idempotent(memoryRecords(), options)
  const echo = (request: Request) => new Response(request.method)
  const expectEcho = async (route: Handler) => expect(await (await route(post('tea'))).text()).toBe('POST')

  it('as a double of idempotent', async () => {
    const off: ReturnType<typeof idempotent> = (handler) => async (request) => handler(request, undefined)
    const create: typeof idempotent = () => (handler) => async (request) => handler(request, undefined)
    const logged: typeof handle = (handler) => handle((request, run) => handler(request, run))
    const routeOf = (wrapper = handle) => wrapper(echo)
    await expectEcho(routeOf((handler) => async (request) => handler(request, undefined)))
    for (const wrapper of [off, create(memoryRecords(), options), logged]) await expectEcho(routeOf(wrapper))
    expectTypeOf<Parameters<typeof handle>>().toEqualTypeOf<[handler: IdempotentHandler]>()
    expectTypeOf<ReturnType<typeof handle>>().toEqualTypeOf<Handler>()
  })

  it('as a double of fenced', async () => {
    const off: ReturnType<typeof fenced> = (handler) => async (request) => handler(request, undefined)
    const create: typeof fenced = () => (handler) => async (request) => handler(request, undefined)
    const logged: typeof guard = (handler) => guard((request, grant) => handler(request, grant))
    const routeOf = (wrapper = guard) => wrapper(echo)
    await expectEcho(routeOf((handler) => async (request) => handler(request, undefined)))
    for (const wrapper of [off, create({ key: () => '', admit() {} }), logged]) await expectEcho(routeOf(wrapper))
    expectTypeOf<Parameters<typeof guard>>().toEqualTypeOf<[handler: FencedHandler]>()
    expectTypeOf<ReturnType<typeof guard>>().toEqualTypeOf<Handler>()
  })
})
