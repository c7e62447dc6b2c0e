// The cost of waiting within a process: all callers wait for one key, then each acquires and releases it.
import { createLeases } from 'holdfast'
import { memoryStore } from 'holdfast/memory'
import { waitUntil } from '../../test/servers/waiting.js'
import type { Defer, Sample, Samples } from '../harness/benchmark.js'
import { heapBytes } from '../harness/heap.js'

const KEY = 'report'
const TTL_MS = 600_000

async function measure(waiters: number, defer: Defer): Promise<Sample> {
  const store = memoryStore()
  const leases = createLeases({ store, ttlMs: TTL_MS, waitMs: TTL_MS, maxLocalWaiters: waiters })
  defer(() => leases.close())
  const other = createLeases({ store, ttlMs: TTL_MS, closeStore: false })
  defer(() => other.close())
  const held = await other.acquire(KEY)

  const before = heapBytes()
  const all = Array.from({ length: waiters }, async () => (await leases.acquire(KEY)).release())
  await waitUntil('a waiter', async () => (await store.inspect(KEY))?.waiters.length)
  const bytes = heapBytes() - before

  const startMs = performance.now()
  await held.release()
  await Promise.all(all)
  return { 'bytes each': bytes / waiters, 'handover, µs': (1_000 * (performance.now() - startMs)) / waiters }
}

export default {
  title: 'Many callers of one process wait for one key of the memory store',
  seconds: 1, // A sample serves each waiter once, whatever this says.
  subjects: [10_000, 100_000].map((waiters) => ({
    name: `${waiters.toLocaleString('en-US')} waiters`,
    run: (_, defer) => measure(waiters, defer),
  })),
} satisfies Samples
