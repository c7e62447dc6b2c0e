// How the cost of waiting grows. Each caller of one client waits for a key of its own, which another client holds, so
// each has a place at the server. Then some keys are released, while the other callers go on waiting.
import { setTimeout } from 'node:timers/promises'
import { createLeases } from 'holdfast'
import type { Samples } from '../harness/benchmark.js'
import { spread } from '../harness/statistics.js'
import { growth, inParts, loadDuring } from '../measure/growth.js'

const TTL_MS = 600_000
const SIZES = { Redis: 100, Postgres: 100, MariaDB: 100, MongoDB: 100, etcd: 100, NATS: 100 }
/** From the first wait until all callers are queued, and poll at their lasting rate. */
const SETTLE_MS = 2_000
const RELEASED = 25
const RELEASE_EVERY_MS = 20

export default {
  title: 'Callers that wait for a key each, and ten times as many',
  seconds: 2,
  isSingle: true,
  subjects: growth(SIZES, async (site, keys, seconds, defer) => {
    const open = async () => {
      const leases = createLeases({ store: await site.open(), ttlMs: TTL_MS, waitMs: TTL_MS })
      defer(() => leases.close())
      return leases
    }
    const [holder, waiter] = [await open(), await open()]
    const held = await inParts(keys, (key) => holder.acquire(key))
    const grantedMs = keys.map((key) => waiter.hold(key, () => performance.now()))
    const served = Promise.all(grantedMs)
    served.catch(() => {}) // The cleanup reports it.
    defer(async () => {
      await inParts(held, (lease) => lease.release())
      await served
    })
    await setTimeout(SETTLE_MS)
    const load = await loadDuring(site, seconds)
    const delaysMs = await Promise.all(
      held.slice(0, RELEASED).map(async (lease, i) => {
        await setTimeout(i * RELEASE_EVERY_MS)
        const releasedMs = performance.now()
        await lease.release()
        return Number(await grantedMs[i]) - releasedMs
      }),
    )
    return { ...load, 'release to grant, ms': spread(delaysMs).median }
  }),
} satisfies Samples
