// Processes with different patterns for one job, and the cost of noticing them, in virtual time.
import { expect, it, vi } from 'vitest'
import { HOUR, MINUTE, ObservedCluster, SECOND } from '../health/observed-cluster.js'

const patternIn = async (world: ObservedCluster) => (await world.readTaskStatus('schedule')).pattern

it.each([
  ['runs last', 4.5 * MINUTE],
  ['starts last, as in a deploy that is rolled back', 0],
])('a deploy shows no problem and ends with the new pattern if the old process %s', async (_, newStartMs) => {
  const world = new ObservedCluster()
  const [old, current] = [world.start(), world.start()]
  world.time.after(SECOND, () => old.leases.schedule('job', 5 * MINUTE, () => {}))
  world.time.after(newStartMs, () => current.leases.schedule('job', HOUR, () => {}))
  await world.advanceTo(5.1 * MINUTE)
  await world.advanceUntilSettled(old.leases.close())
  expect(await world.watchProblems(10 * MINUTE, 5 * SECOND)).toEqual([''])
  expect([await patternIn(world), world.events('run-skipped')]).toEqual(['every 1 h', []])
})

it.each([false, true])('two live patterns do not keep overwriting each other (paused: %s)', async (isPaused) => {
  const world = new ObservedCluster()
  const writes = vi.fn(world.store.acquire.bind(world.store))
  world.store = { ...world.store, acquire: writes }
  for (const everyMs of [7 * MINUTE, 10 * MINUTE]) world.start().leases.schedule('job', everyMs, () => {})
  await world.advanceTo(MINUTE)
  if (isPaused) await world.operate('pause')
  await world.advanceTo(15 * MINUTE)
  writes.mockClear()
  await world.advanceTo(19 * MINUTE)
  expect(writes).not.toHaveBeenCalled()
})

it('a client with over 1,000 idle jobs reads their progress only at every second poll', async () => {
  const world = new ObservedCluster()
  const reads = vi.fn(world.store.inspect.bind(world.store))
  world.store = { ...world.store, inspect: reads }
  const { leases } = world.start({ faults: () => ({}) })
  for (let number = 0; number <= 1_000; number++) leases.schedule(`job:${number}`, HOUR, () => {})
  await world.advanceTo(10 * SECOND)
  reads.mockClear()
  await world.advanceTo(MINUTE)
  const keys = reads.mock.calls.map(([key]) => key).filter((key) => key.startsWith('job:0#'))
  expect(keys).toEqual(['job:0#ctrl', 'job:0#ctrl', 'job:0#last'])
})
