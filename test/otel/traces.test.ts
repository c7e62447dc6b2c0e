// Which span the application's work and the store's commands belong to.
import { AsyncLocalStorage } from 'node:async_hooks'
import { context, SpanStatusCode, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { BasicTracerProvider, InMemorySpanExporter, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-base'
import { afterEach, expect, it, onTestFinished } from 'vitest'
import { once } from '../../src/idempotency/index.js'
import { createLeases, systemClock } from '../../src/index.js'
import '../../src/otel/index.js'
import { memoryRecords, memoryStore } from '../../src/stores/memory/index.js'
import { faultyStore, VirtualClock } from '../../src/testing/index.js'
import { waitUntil } from '../servers/waiting.js'

const spans = new InMemorySpanExporter()
trace.setGlobalTracerProvider(new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(spans)] }))
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
afterEach(() => spans.reset())

class NoSuchTable extends Error {}

const query = (): void => trace.getTracer('driver').startSpan('query').end()
const request = <T>(work: () => T | Promise<T>): Promise<T> =>
  trace.getTracer('app').startActiveSpan('request', async (span) => {
    try {
      return await work()
    } finally {
      span.end()
    }
  })

/** For each query, its ancestors from the nearest to the root, with the error of each. */
function ancestors(): string[][] {
  const all = spans.getFinishedSpans()
  const above = (id: string | undefined): string[] => {
    const span = all.find((each) => each.spanContext().spanId === id)
    if (span === undefined) return []
    const error = span.status.code === SpanStatusCode.ERROR ? ` (${span.attributes['error.type']})` : ''
    return [span.name + error, ...above(span.parentSpanContext?.spanId)]
  }
  return all.filter(({ name }) => name === 'query').map((span) => above(span.parentSpanContext?.spanId))
}

async function failing(): Promise<never> {
  await Promise.resolve()
  query()
  throw new NoSuchTable('postgres://app:secret@db')
}

function world() {
  const clock = new VirtualClock()
  return { clock, leases: createLeases({ store: memoryStore({ clock }), clock, onEvent() {} }) }
}

it('the work of hold, tryHold and coalesce runs inside its span, which records the class of the error', async () => {
  const { leases } = world()
  await expect(request(() => leases.hold('invoice:1', failing))).rejects.toThrow(NoSuchTable)
  await request(() => leases.tryHold(['cart:1', 'cart:2'], query))
  await request(() => leases.coalesce('report', query))
  expect(ancestors()).toEqual([
    ['hold invoice (NoSuchTable)', 'request'],
    ['hold cart', 'request'],
    ['hold report', 'request'],
  ])
  expect(JSON.stringify(spans.getFinishedSpans().map((span) => [span.attributes, span.status]))).not.toContain('secret')
})

it('the work of once runs inside its span, a query builder runs once, and a replay has no span', async () => {
  const records = memoryRecords()
  const run = (key: string, work: () => unknown) => request(() => once(records, { key, fingerprint: 'f' }, work))
  await expect(run('a', failing)).rejects.toThrow(NoSuchTable)
  // biome-ignore lint/suspicious/noThenProperty: query builders are thenables
  const builder = { then: (resolve: (value: number) => void) => [query(), resolve(1)] }
  expect([await run('b', () => builder), await run('b', query)]).toEqual([1, 1])
  expect(ancestors()).toEqual([
    ['once (NoSuchTable)', 'request'],
    ['once', 'request'],
  ])
  expect(spans.getFinishedSpans().filter(({ name }) => name === 'once')).toHaveLength(2)
})

it('each scheduled run is a trace of its own, also if it hangs or a request added the schedule', async () => {
  const { clock, leases } = world()
  const runs = [query, failing, () => new Promise(query)]
  await request(() => leases.schedule('billing', 60_000, { maxHoldMs: 5_000 }, () => runs.shift()?.()))
  await clock.advance(200_000)
  expect(ancestors()).toEqual([['run billing'], ['run billing (NoSuchTable)'], ['run billing (maxHold)']])
})

it('a leader that a request has started runs in no trace, and keeps other async state', async () => {
  const { clock, leases } = world()
  const tenant = new AsyncLocalStorage<string>()
  const seen: unknown[] = []
  const lead = () => new Promise(() => seen.push(trace.getActiveSpan(), tenant.getStore()))
  await request(() => tenant.run('acme', () => leases.elect('mailer', lead)))
  await clock.advance(1_000)
  expect(seen).toEqual([undefined, 'acme'])
})

it('renewals run outside the async context of the request that set the shared timer', async () => {
  const otherTracer = new AsyncLocalStorage<string>()
  const seen: unknown[][] = []
  const leases = createLeases({
    store: memoryStore(),
    renewEveryMs: 20,
    onEvent: ({ type }) => type === 'renewed' && seen.push([trace.getActiveSpan(), otherTracer.getStore()]),
  })
  onTestFinished(() => leases.close())
  const lease = await request(() => otherTracer.run('request', () => leases.acquire('report')))
  await waitUntil('a renewal', () => seen.length > 0)
  await lease.release()
  expect(seen[0]).toEqual([undefined, undefined])
})

it('the withdrawal of a failed request belongs to no trace', async () => {
  const clock = new VirtualClock()
  const store = faultyStore(memoryStore({ clock }), { clock })
  store.always('acquire', { dropAfter: 'error' })
  const withdraw = () => Promise.resolve(query())
  const leases = createLeases({ store: { ...store, withdraw } as never, clock, onEvent() {} })
  await clock.advanceUntil(request(() => leases.tryAcquire('report')).catch(() => {}))
  await clock.advance(1_000)
  expect(ancestors()[0]).toEqual([])
})

it('the timers of stores and caches fire in no trace', async () => {
  const fired = request(() => new Promise((resolve) => systemClock.setTimer(0, () => resolve(trace.getActiveSpan()))))
  expect(await fired).toBeUndefined()
})
