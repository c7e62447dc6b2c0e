// The metrics and spans of `holdfast/otel`, read with the SDK of OpenTelemetry.
import { readFileSync } from 'node:fs'
import { context, metrics, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
import { BasicTracerProvider, InMemorySpanExporter, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-base'
import { afterEach, expect, it, vi } from 'vitest'
import { createCache } from '../../src/cache/index.js'
import { deferred } from '../../src/core/deferred.js'
import { type MetricReading, registerMetricSource } from '../../src/core/telemetry.js'
import { createLeases, StaleTokenError } from '../../src/index.js'
import { WARNING_EVENT_TYPES } from '../../src/otel/warning-events.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { faultyStore, VirtualClock } from '../../src/testing/index.js'
import { waitUntil } from '../servers/waiting.js'
import { untilAborted } from '../tasks/cluster.js'

// The order is the least favourable: first a cache and a lease, then the import, then the providers.
const early = createCache().namespace('early', { load: (id: number) => id })
await early.get(1)
const earlyLease = await createLeases({ store: memoryStore(), clock: new VirtualClock() }).acquire('early:1')
await import('../../src/otel/index.js')

class Reader extends MetricReader {
  protected async onShutdown(): Promise<void> {}
  protected async onForceFlush(): Promise<void> {}
}
const reader = new Reader()
const spans = new InMemorySpanExporter()
metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }))
trace.setGlobalTracerProvider(new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(spans)] }))
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())

afterEach(() => {
  spans.reset()
  vi.restoreAllMocks()
})

/** The points of one group, by name and further attributes. A histogram gives its count, or its sum. */
async function read(
  group: string | undefined,
  ofHistogram: 'count' | 'sum' = 'count',
): Promise<Record<string, number>> {
  const points: Record<string, number> = {}
  const { resourceMetrics, errors } = await reader.collect()
  expect(errors).toEqual([])
  for (const { descriptor, dataPoints } of resourceMetrics.scopeMetrics.flatMap((scope) => scope.metrics)) {
    for (const { attributes, value } of dataPoints) {
      const { 'holdfast.group': ownGroup, 'holdfast.kind': kind, ...others } = attributes
      const name = [
        descriptor.name.replace('holdfast.', ''),
        kind === 'lease' ? [] : (kind ?? []),
        Object.values(others),
      ]
      if (ownGroup === group) points[name.flat().join(' ')] = Object(value)[ofHistogram] ?? value
    }
  }
  return points
}

function world() {
  const clock = new VirtualClock()
  const store = memoryStore({ clock })
  return { clock, store, client: (holder: string) => createLeases({ store, clock, holder, onEvent() {} }) }
}

it('clients and caches that were made before the import and the provider are counted', async () => {
  await early.get(1)
  await waitUntil('the provider is noticed', async () => (await read('early'))['lease.held'] === 1)
  expect(await read('early')).toMatchObject({ 'cache.requests miss': 1, 'cache.requests store': 1, 'cache.loads': 1 })
  await earlyLease.release()
  expect(await read('early')).toMatchObject({ 'lease.held': 0, 'lease.hold.duration': 1, 'cache.loads': 1 })
})

it('waits and holds are counted by the first part of the key, with the reason of each failure', async () => {
  const { clock, client } = world()
  const [a, b] = [client('a'), client('b')]
  const held = await a.acquire('invoice:1')
  expect(await b.tryAcquire('invoice:1')).toBeNull()
  const refused = b.acquire('invoice:1', { waitMs: 20_000 }).catch(() => {})
  await clock.advance(1_000)
  expect(await read('invoice')).toEqual({
    'lease.held': 1,
    'lease.oldest.age': 1,
    'lease.refusals': 1,
    'lease.waiting': 1,
    'lease.wait.duration': 1,
  })
  await clock.advance(19_000)
  await refused
  await held.release()
  expect((await read('invoice', 'sum'))['lease.hold.duration']).toBe(20)
  expect((await read('invoice', 'sum'))['lease.renewal.remaining']).toBeCloseTo(0.5, 0.7)

  await a.hold(['invoice/2', 'invoice/3'], () => Promise.reject(new Error('no'))).catch(() => {})
  await a.acquire('invoice:4', { maxHoldMs: 1_000 })
  const taken = await a.acquire('invoice:5')
  await b.revoke('invoice:5', { force: true })
  await taken.release()
  await clock.advance(1_000)
  await Promise.all([1, 2, 3].map(() => a.coalesce('invoice:6', () => {})))
  expect(new StaleTokenError('invoice:1', 1, 2).code).toBe('STALE_TOKEN')
  expect(await read('invoice')).toEqual({
    'lease.held': 0,
    'lease.oldest.age': 0,
    'lease.refusals': 2,
    'lease.waiting': 0,
    'lease.wait.duration': 6,
    'lease.wait.duration LEASE_HELD': 1,
    'lease.renewal.remaining': 1,
    'lease.hold.duration': 2,
    'lease.hold.duration failed': 2,
    'lease.hold.duration maxHold': 1,
    'lease.hold.duration revoked': 1,
    'fence.rejections': 1,
  })
})

it('a wait that is aborted or closed is counted with that reason', async () => {
  const { clock, client } = world()
  await client('a').acquire('seat:1')
  const [b, controller] = [client('b'), new AbortController()]
  const waits = Promise.allSettled([b.acquire('seat:1', { signal: controller.signal }), b.acquire('seat:1')])
  await clock.advance(1_000)
  controller.abort()
  await clock.advanceUntil(Promise.all([b.close(), waits]))
  expect(await read('seat')).toMatchObject({ 'lease.wait.duration aborted': 1, 'lease.wait.duration CLOSED': 1 })
})

it('a lease that reaches its deadline in a frozen process counts as a failed renewal', async () => {
  const { clock, client } = world()
  const lease = await client('a').acquire('frozen:1')
  clock.block(60_000)
  await clock.advanceUntil(lease.release())
  expect(await read('frozen')).toMatchObject({ 'lease.renewal.remaining failed': 1, 'lease.hold.duration deadline': 1 })
})

it('an outdated entry that verifyRate finds is counted', async () => {
  const clock = new VirtualClock()
  let price = 1
  const prices = createCache({ clock, verifyRate: 1, onEvent() {} }).namespace('prices', { load: (_: number) => price })
  await prices.get(1)
  price = 2
  await prices.get(1)
  await clock.advance(30_000)
  expect(await read('prices')).toMatchObject({ 'cache.stale_entries': 1 })
})

it.each([
  ['follow-lag', 'cache.follow.lag'],
  ['unsaved-age', 'cache.unsaved.age'],
] as const)('the gauge for %s shows the highest reading in seconds, and 0 when none is left', async (is, gauge) => {
  const readings: MetricReading[] = [500, 2_500, 1_000].map((ms) => ({ is, name: is, ms }))
  const source = { readings: () => readings }
  registerMetricSource(source)
  expect(await read(is)).toEqual({ [gauge]: 2.5 })
  source.readings = () => []
  expect(await read(is)).toEqual({ [gauge]: 0 })
})

it('tasks report 0 while they stand by, count their partitions and skipped runs, and have spans only for runs', async () => {
  const { clock, client } = world()
  const [a, b] = [client('a'), client('b')]
  const blocker = await b.acquire('mailer:eu')
  spans.reset()
  a.elect('mailer:eu', untilAborted)
  a.partition('orders', { count: 4 })
  a.schedule('report', 10_000, async () => {
    await new Promise<void>((resolve) => clock.setTimer(15_000, resolve))
    throw new Error('no')
  })
  await clock.advance(1)
  expect(await read('mailer:eu')).toMatchObject({
    'lease.held leader': 0,
    'lease.waiting leader': 1,
    'task.active leader': 1,
  })
  expect(await read('report')).toMatchObject({ 'schedule.skips schedule too-late': 0 })
  await blocker.release()
  await clock.advance(28_000)
  expect(await read('mailer:eu')).toMatchObject({ 'lease.held leader': 1, 'lease.waiting leader': 0 })
  expect(await read('orders')).toMatchObject({ 'lease.held partition': 4 })
  expect(await read('report')).toMatchObject({
    'schedule.skips schedule still-running': 1,
    'lease.hold.duration schedule failed': 1,
  })
  expect(spans.getFinishedSpans().map(({ name }) => name)).toEqual(['hold mailer', 'run report'])
})

it("a failed job is reported without the client's prefix, until a requested run succeeds", async () => {
  const { clock, store } = world()
  const leases = createLeases({ store, clock, prefix: 'shop/', onEvent() {} })
  let isBroken = true
  leases.schedule('billing', 3_600_000, () => (isBroken ? Promise.reject(new Error('no')) : undefined))
  /** A scrape starts the read of the store whose result the next scrape reports. */
  const scrape = async () => {
    await clock.advance(60_000)
    await read('billing')
    await clock.advance(1_000)
    return read('billing')
  }
  const FAILED = 'task.problem schedule Run failed'
  await clock.advance(3_600_000)
  expect(await scrape()).toMatchObject({ [FAILED]: 1, 'schedule.failures schedule': 1, 'schedule.paused schedule': 0 })

  isBroken = false
  const requestedMs = clock.wallMs()
  await clock.advanceUntil(leases.runNow('billing'))
  const fixed = await scrape()
  expect(fixed).toMatchObject({ [FAILED]: 0, 'schedule.failures schedule': 0 })
  expect(fixed['schedule.last_success schedule']).toSatisfy(
    (s) => s >= requestedMs / 1_000 && s <= requestedMs / 1_000 + 30,
  )

  await clock.advanceUntil(leases.pause('billing'))
  expect(await scrape()).toMatchObject({ 'schedule.paused schedule': 1 })
  await leases.hold('refund:1', () => {})
  expect(await read('refund')).toMatchObject({ 'lease.hold.duration': 1 })
  await clock.advanceUntil(leases.close())
})

it('the time spent in a loader is counted in seconds', async () => {
  const clock = new VirtualClock()
  const load = (id: number) => new Promise<number>((resolve) => clock.setTimer(1_500, () => resolve(id)))
  await clock.advanceUntil(createCache({ clock }).namespace('slow', { load }).get(1))
  expect(await read('slow')).toMatchObject({ 'cache.load.time': 1.5 })
})

it('with 50 requests at once, each wait and each hold is a child of its own request', async () => {
  const store = memoryStore()
  const clients = ['a', 'b'].map((holder) => createLeases({ store, holder }))
  const request = (number: number) =>
    trace.getTracer('test').startActiveSpan(`request ${number}`, async (span) => {
      const token = await clients[number % 2]?.hold('cart:7', async (lease) => lease.token)
      span.end()
      return { id: span.spanContext().spanId, token }
    })
  const requests = await Promise.all(Array.from({ length: 50 }, (_, number) => request(number)))
  for (const { id, token } of requests) {
    const children = spans.getFinishedSpans().filter(({ parentSpanContext }) => parentSpanContext?.spanId === id)
    const attributes = { 'holdfast.key': 'cart:7', 'holdfast.token': token }
    expect(children).toMatchObject([
      { name: 'wait for cart', attributes },
      { name: 'hold cart', attributes },
    ])
  }
  expect(spans.getFinishedSpans().some(({ attributes }) => attributes['holdfast.previous_holder'] === 'a')).toBe(true)
  await Promise.all(clients.map((leases) => leases.close()))
})

it('trouble still prints its warning', async () => {
  const printed = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const { clock, store } = world()
  await createLeases({ store, clock }).acquire('slow', { maxHoldMs: 1_000 })
  await clock.advance(1_000)
  expect(printed.mock.calls).toMatchObject([[expect.any(String), { code: 'HOLDFAST_LEASE_LOST' }]])
})

it.each([
  [undefined, 0],
  [true, 2],
])('with onEvent and keepWarnings %s, a client and a cache print %i warnings', async (keepWarnings, count) => {
  const printed = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const { clock, store } = world()
  const types: string[] = []
  const options = {
    clock,
    onEvent: ({ type }: { type: string }) => void types.push(type),
    ...(keepWarnings && { keepWarnings }),
  }
  await createLeases({ store, ...options }).acquire('slow', { maxHoldMs: 1_000 })
  await createCache(options)
    .namespace('handlers', { load: (_: number) => () => {} })
    .get(1)
  await clock.advance(1_000)
  expect(types).toEqual(expect.arrayContaining(['lost', 'not-cacheable']))
  expect(printed).toHaveBeenCalledTimes(count)
})

it('keepWarnings must be a boolean', () => {
  expect(() => createLeases({ store: memoryStore(), keepWarnings: 'yes' as never })).toThrow('keepWarnings')
  expect(() => createCache({ keepWarnings: 'yes' as never })).toThrow('keepWarnings')
})

it('a load is counted once, when it ends', async () => {
  const { promise, resolve } = deferred()
  const users = createCache().namespace('users', {
    load: (id: number) => (id === 1 ? id : promise.then(() => Promise.reject(new Error('no')))),
  })
  await users.get(1)
  const failed = users.get(2).catch(() => {})
  await waitUntil('the second load has begun', () => users.stats.loads === 2)
  expect(await read('users')).toMatchObject({ 'cache.loads': 1, 'cache.loads failed': 0 })
  resolve()
  await failed
  expect(await read('users')).toMatchObject({ 'cache.loads': 1, 'cache.loads failed': 1 })
})

it('events that mean trouble are counted from zero, with or without a warning, and intended expiry is not', async () => {
  const clock = new VirtualClock()
  const store = faultyStore(memoryStore({ clock }), { clock })
  const leases = createLeases({ store, clock, onEvent() {} })
  const before = await read(undefined)
  expect(before).toMatchObject({ 'troubles save-failed': 0, 'troubles release-failed': 0 })
  await leases.acquire('expires', { renew: false, ttlMs: 1_000 })
  await leases.acquire('too-long', { maxHoldMs: 1_000 })
  const lease = await leases.acquire('unreleased')
  await clock.advance(2_000)
  store.always('any', { dropBefore: 'error' })
  await clock.advanceUntil(lease.release())
  const after = await read(undefined)
  expect(after).toMatchObject({ 'troubles lost': Number(before['troubles lost']) + 1, 'troubles release-failed': 1 })
  expect(Object.keys(after)).not.toContain('troubles acquired')
  await clock.advanceUntil(leases.close().catch(() => {}))
})

it('every event of the reference is counted, except the five that mean no trouble', () => {
  const types = ['events', 'cache'].flatMap((page) => {
    const text = readFileSync(new URL(`../../docs/reference/${page}.md`, import.meta.url), 'utf8')
    const [table = ''] = text.slice(text.indexOf('| `type` |')).split('\n\n')
    return table
      .split('\n')
      .slice(2)
      .flatMap((row) => row.split('|')[1]?.match(/[a-z][a-z-]+/g) ?? [])
  })
  expect(types.filter((type) => !WARNING_EVENT_TYPES.has(type))).toEqual([
    'acquired',
    'waiting',
    'renewed',
    'released',
    'store-up',
  ])
})

it('a store is down while calls fail, and is up again if it responds or the client stays idle', async () => {
  const clock = new VirtualClock()
  const store = faultyStore(memoryStore({ clock }), { clock })
  const leases = createLeases({ store, clock, onEvent() {} })
  const up = async () => (await read(undefined))[`store.up ${store.name}`]
  const attempt = () => clock.advanceUntil(leases.tryHold('mailbox', () => {}).catch(() => {}))
  expect(await up()).toBe(1)
  store.always('any', { dropBefore: 'error' })
  await attempt()
  expect(await up()).toBe(0)
  await clock.advance(300_000)
  expect(await up()).toBe(1)
  await attempt()
  await clock.advance(200_000)
  expect(await up()).toBe(0)
  store.heal()
  await attempt()
  expect(await up()).toBe(1)
  store.always('any', { dropBefore: 'error' })
  leases.schedule('nightly', 86_400_000, () => {})
  await clock.advance(1_000)
  expect(await up()).toBe(0)
  await clock.advanceUntil(leases.close())
})
