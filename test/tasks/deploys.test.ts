// Healthy processes print nothing. The everyday tests check the same on real servers, unless the machine stalls.
import { expect, it } from 'vitest'
import type { Lease } from '../../src/index.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { Cluster, type Node } from './cluster.js'

const TTL_MS = 6_000

/** Starts a process without a listener that uses every kind of lease. It adds each job that does work to `done`. */
function startApplication(cluster: Cluster, done: Set<string>, ttlMs = TTL_MS): Node {
  const node = cluster.start({ onEvent: undefined, ttlMs })
  const { leases, process } = node
  const holdRepeatedly = async (key: string, options: { limit?: number }) => {
    for (;;) await leases.hold(key, { ...options, waitMs: 60_000 }, () => process.wait(200).then(() => done.add(key)))
  }
  const serve = (job: string) => async (lease: Lease) => {
    while (!lease.signal.aborted) await process.wait(200, lease.signal).then(() => done.add(job), String)
  }
  holdRepeatedly('lock', {}).catch(String)
  holdRepeatedly('semaphore', { limit: 2 }).catch(String)
  leases.elect('mailer', serve('leader'))
  leases.partition('orders', { count: 4, settleMs: 1_000 }, (lease) => serve(`partition ${lease.partition}`)(lease))
  leases.schedule('report', 1_000, { finishOnShutdown: true }, () => process.wait(100).then(() => done.add('schedule')))
  return node
}

it.each([
  ['the same options', TTL_MS],
  ['another TTL', 2 * TTL_MS],
])('a rolling deploy with %s prints nothing, and every job goes on', async (_, ttlMs) => {
  const [printed, cluster, done] = [captureWarnings(), new Cluster(), new Set<string>()]
  const running = [startApplication(cluster, done), startApplication(cluster, done)]
  for (let replaced = 0; replaced < 4; replaced++) {
    running.push(startApplication(cluster, done, ttlMs))
    await cluster.advance(TTL_MS)
    await cluster.advanceUntilSettled((running.shift() as Node).leases.close())
    done.clear()
    await cluster.advanceUntil(() => done.size === 8, TTL_MS)
  }
  expect(printed).toEqual([])
})
