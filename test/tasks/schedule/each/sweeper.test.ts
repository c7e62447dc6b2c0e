// How often a set searches for left-over records, on a store whose listing takes virtual time.
import { beforeEach, expect, it } from 'vitest'
import { MINUTE, SECOND } from '../../health/observed-cluster.js'
import { TenantCluster } from './tenant-cluster.js'

const IN_JUNE = '0 0 1 6 *'
let world: TenantCluster
beforeEach(() => {
  world = new TenantCluster()
  world.upsertEntries(IN_JUNE, 1)
})

/** Starts a worker whose searches take these times, of which the last repeats. Collects the minutes between them. */
function pausesOfWorker(...durationsMs: number[]): number[] {
  const { network, process } = world.startWorker()
  const { list } = network
  const pauses: number[] = []
  let endedMs: number | undefined
  network.list = async function* (...args) {
    if (endedMs !== undefined) pauses.push(Math.round((world.time.nowMs - endedMs) / MINUTE))
    await process.wait(durationsMs[pauses.length] ?? durationsMs.at(-1) ?? 0)
    yield* list(...args)
    endedMs = world.time.nowMs
  }
  return pauses
}

it.each([
  { durationsMs: [10], minutes: [2, 2, 2] },
  { durationsMs: [600], minutes: [2, 10, 10] },
  { durationsMs: [5_000], minutes: [2, 60] },
  { durationsMs: [5_000, 10], minutes: [2, 2, 2] },
  { durationsMs: [10, 5_000, 10], minutes: [2, 2, 2] },
])('an idle set whose searches take $durationsMs ms pauses for $minutes minutes', async ({ durationsMs, minutes }) => {
  const pauses = pausesOfWorker(...durationsMs)
  await world.advanceUntil(() => pauses.length === minutes.length, 100 * MINUTE)
  expect(pauses).toEqual(minutes)
})

it('despite slow searches, the records of an entry that only the old release lists go soon after a deploy', async () => {
  const old = world.startWorker({ list: () => [...world.rows, { id: 2, cron: IN_JUNE }] })
  await world.advance(SECOND)
  const pauses = pausesOfWorker(5_000)
  await world.advanceTo(8 * MINUTE)
  expect(pauses).toEqual([2, 2, 2])
  await world.advanceUntilSettled(old.leases.close())
  await world.advance(3 * MINUTE)
  expect(await world.listKeys()).toEqual(['sync:1#last'])
})

it('the records of a row that leaves the list go without a search', async () => {
  world.upsertEntries(IN_JUNE, 2)
  const pauses = pausesOfWorker(5_000)
  await world.advanceTo(5 * MINUTE)
  world.removeEntries(2)
  await world.advance(MINUTE)
  expect([await world.listKeys(), pauses]).toEqual([['sync:1#last'], [2]])
})

it('despite slow searches, the records of a paused and removed entry go soon after its resume', async () => {
  world.upsertEntries(IN_JUNE, 2)
  pausesOfWorker(5_000)
  await world.advanceTo(5 * MINUTE)
  await world.operate('pause', 'sync:2')
  world.removeEntries(2)
  await world.advanceTo(10 * MINUTE)
  await world.operate('resume', 'sync:2')
  await world.advance(3 * MINUTE)
  expect(await world.listKeys()).toEqual(['sync:1#last'])
})
