// The metrics and spans of `holdfast/otel`, read with the SDK of OpenTelemetry.
import { context, metrics, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
import { BasicTracerProvider, InMemorySpanExporter, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-base'
import { afterEach, expect, it, vi } from 'vitest'
import { createCache } from '../../src/cache/index.js'
import { addReadable, type Reading } from '../../src/core/telemetry.js'
import { createLeases, StaleTokenError } from '../../src/index.js'
import { Groups } from '../../src/otel/groups.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'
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
async function read(group: string, ofHistogram: 'count' | 'sum' = 'count'): Promise<Record<string, number>> {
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
  expect(await read('invoice')).toEqual({ 'lease.held': 1, 'lease.waiting': 1, 'lease.wait.duration': 1 })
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
  const readings: Reading[] = [500, 2_500, 1_000].map((ms) => ({ is, name: is, ms }))
  const source = { readings: () => readings }
  addReadable(source)
  expect(await read(is)).toEqual({ [gauge]: 2.5 })
  source.readings = () => []
  expect(await read(is)).toEqual({ [gauge]: 0 })
})

it('tasks report 0 while they stand by, count their partitions and skipped runs, and make no spans', async () => {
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
  expect(await read('mailer:eu')).toEqual({ 'lease.held leader': 0, 'lease.waiting leader': 1 })
  expect(await read('report')).toMatchObject({ 'schedule.skips schedule too-late': 0 })
  await blocker.release()
  await clock.advance(28_000)
  expect(await read('mailer:eu')).toMatchObject({ 'lease.held leader': 1, 'lease.waiting leader': 0 })
  expect(await read('orders')).toMatchObject({ 'lease.held partition': 4 })
  expect(await read('report')).toMatchObject({
    'schedule.skips schedule still-running': 1,
    'lease.hold.duration schedule failed': 1,
  })
  expect(spans.getFinishedSpans().map(({ name }) => name)).toEqual(['hold mailer'])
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

it('after 100 groups further keys count as other, but an election keeps its name', () => {
  const groups = new Groups()
  const names = Array.from({ length: 200 }, (_, i) => groups.ofLease(`user-${i}`, 'lease')['holdfast.group'])
  expect(new Set(names).size).toBe(101)
  expect(names.at(-1)).toBe('other')
  expect(groups.ofLease('user-7:a', 'lease')['holdfast.group']).toBe('user-7')
  expect(groups.ofLease('mailer', 'leader')['holdfast.group']).toBe('mailer')
})
