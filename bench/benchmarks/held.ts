// Measures how the cost of renewals grows with the number of leases. One process holds them all, and does nothing else.
import { createLeases } from 'holdfast'
import type { Samples } from '../harness/benchmark.js'
import { collectGarbage } from '../harness/heap.js'
import { mapInBatches, measureIdleLoad, scalingSubjects } from '../measure/growth.js'

const TTL_MS = 10_000
const KEY_COUNTS = { Redis: 10_000, Postgres: 2_000, MariaDB: 2_000, MongoDB: 100, etcd: 1_000, NATS: 1_000 }

export default {
  title: 'Renewing held leases with a ttl of 10 s, and ten times as many',
  seconds: TTL_MS / 1_000, // Each lease is renewed twice.
  isSingle: true,
  subjects: scalingSubjects(KEY_COUNTS, async (backend, keys, seconds, defer) => {
    const leases = createLeases({ store: await backend.open(), ttlMs: TTL_MS })
    defer(() => leases.close())
    const held = await mapInBatches(keys, (key) => leases.acquire(key))
    defer(() => mapInBatches(held, (lease) => lease.release()))
    collectGarbage()
    return { ...(await measureIdleLoad(backend, seconds)), lost: held.filter((lease) => !lease.held).length }
  }),
} satisfies Samples
