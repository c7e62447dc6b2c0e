// @module-tag isolated
// A rolling deploy of healthy processes must print no warning. This file checks that in virtual time. The tests in
// test/everyday check the same on real servers, but only if the machine does not stall.
import { expect, it } from 'vitest'
import type { Lease } from '../../src/index.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { Cluster, type Node } from './cluster.js'

const TTL_MS = 6_000
/** A lock, a semaphore, a leader, a schedule and four partitions. */
const JOB_COUNT = 8

/** Starts a process that uses every kind of lease, and adds each job to `activeJobs` whenever it has done work. */
function startApplication(cluster: Cluster, activeJobs: Set<string>, ttlMs = TTL_MS): Node {
  const node = cluster.start({ ttlMs })
  const { leases, process } = node

  const holdRepeatedly = async (key: string, options: { limit?: number }) => {
    const work = () => process.wait(200).then(() => activeJobs.add(key))
    for (;;) await leases.hold(key, { ...options, waitMs: 60_000 }, work)
  }
  const serve = (job: string) => async (lease: Lease) => {
    while (!lease.signal.aborted) await process.wait(200, lease.signal).then(() => activeJobs.add(job), String)
  }

  // These two loops end with an error when the client closes.
  holdRepeatedly('lock', {}).catch(String)
  holdRepeatedly('semaphore', { limit: 2 }).catch(String)
  leases.elect('mailer', serve('leader'))
  leases.partition('orders', { count: 4, settleMs: 1_000 }, (lease) => serve(`partition ${lease.partition}`)(lease))
  leases.schedule('report', 1_000, { finishOnShutdown: true }, () =>
    process.wait(100).then(() => activeJobs.add('schedule')),
  )
  return node
}

it.each([
  ['the same options', TTL_MS],
  ['a different TTL', 2 * TTL_MS],
])('a rolling deploy with %s prints no warning, and every job keeps running', async (_, newTtlMs) => {
  const warnings = captureWarnings()
  const cluster = new Cluster()
  const activeJobs = new Set<string>()
  const nodes = [startApplication(cluster, activeJobs), startApplication(cluster, activeJobs)]

  for (let replaced = 0; replaced < 4; replaced++) {
    nodes.push(startApplication(cluster, activeJobs, newTtlMs))
    await cluster.advance(TTL_MS)
    await cluster.advanceUntilSettled((nodes.shift() as Node).leases.close())

    activeJobs.clear()
    await cluster.advanceUntil(() => activeJobs.size === JOB_COUNT, TTL_MS)
  }

  expect(warnings).toEqual([])
})
