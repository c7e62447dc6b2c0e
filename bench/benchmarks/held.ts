// How the cost of holding grows: one process holds many leases, and does nothing else.
import { createLeases } from 'holdfast'
import type { Samples } from '../harness/benchmark.js'
import { collectGarbage } from '../harness/heap.js'
import { growth, inParts, loadDuring } from '../measure/growth.js'

const TTL_MS = 10_000
const SIZES = { Redis: 10_000, Postgres: 2_000, MariaDB: 2_000, MongoDB: 100, etcd: 1_000, NATS: 1_000 }

export default {
  title: 'Renewing held leases with a ttl of 10 s, and ten times as many',
  seconds: TTL_MS / 1_000, // Each lease is renewed twice.
  isSingle: true,
  subjects: growth(SIZES, async (site, keys, seconds, defer) => {
    const leases = createLeases({ store: await site.open(), ttlMs: TTL_MS })
    defer(() => leases.close())
    const held = await inParts(keys, (key) => leases.acquire(key))
    defer(() => inParts(held, (lease) => lease.release()))
    collectGarbage()
    return { ...(await loadDuring(site, seconds)), lost: held.filter((lease) => !lease.held).length }
  }),
} satisfies Samples
