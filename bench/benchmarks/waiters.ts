// Measures how the cost of waiting grows with the number of waiters. One client holds all the keys, and another waits
// for each of them. Every caller waits for a different key, so each is queued on the server. A few keys are then
// released to measure the handover time, while the other callers keep waiting.
import { setTimeout } from 'node:timers/promises'
import { createLeases } from 'holdfast'
import type { Samples } from '../harness/benchmark.js'
import { spread } from '../harness/statistics.js'
import { mapInBatches, measureIdleLoad, scalingSubjects } from '../measure/growth.js'

const TTL_MS = 600_000
const KEY_COUNTS = { Redis: 100, Postgres: 100, MariaDB: 100, MongoDB: 100, etcd: 100, NATS: 100 }
/** The time allowed for all callers to join their queues and reach their steady polling rate. */
const SETTLE_MS = 2_000
const RELEASE_COUNT = 25
const RELEASE_EVERY_MS = 20

export default {
  title: 'Callers that wait for a key each, and ten times as many',
  seconds: 2,
  isSingle: true,
  subjects: scalingSubjects(KEY_COUNTS, async (backend, keys, seconds, defer) => {
    const openClient = async () => {
      const leases = createLeases({ store: await backend.open(), ttlMs: TTL_MS, waitMs: TTL_MS })
      defer(() => leases.close())
      return leases
    }
    const [holder, waiter] = [await openClient(), await openClient()]

    const held = await mapInBatches(keys, (key) => holder.acquire(key))
    const grantedAtMs = keys.map((key) => waiter.hold(key, () => performance.now()))
    const allGranted = Promise.all(grantedAtMs)
    allGranted.catch(() => {}) // Avoids an unhandled rejection. The cleanup below reports the error.
    defer(async () => {
      await mapInBatches(held, (lease) => lease.release())
      await allGranted
    })

    await setTimeout(SETTLE_MS)
    const load = await measureIdleLoad(backend, seconds)

    const delaysMs = await Promise.all(
      held.slice(0, RELEASE_COUNT).map(async (lease, i) => {
        await setTimeout(i * RELEASE_EVERY_MS)
        const releasedAtMs = performance.now()
        await lease.release()
        return Number(await grantedAtMs[i]) - releasedAtMs
      }),
    )
    return { ...load, 'release to grant, ms': spread(delaysMs).median }
  }),
} satisfies Samples
