// During a deploy, processes can have different patterns for one job. These tests check that the new pattern wins, and
// that watching for such a change costs few store calls. They run in virtual time.
import { expect, it, vi } from 'vitest'
import { HOUR, MINUTE, ObservedCluster, SECOND } from '../health/observed-cluster.js'

/** The result of `watchProblems` if none of its reads found a problem. */
const NO_PROBLEMS = ['']

it.each([
  ['has the last run', 4.5 * MINUTE],
  ['starts last, as in a deploy that is rolled back', 0],
])('a deploy shows no problem and ends with the new pattern if the old process %s', async (_, newStartMs) => {
  const cluster = new ObservedCluster()
  const oldWorker = cluster.start()
  const newWorker = cluster.start()
  cluster.time.after(SECOND, () => oldWorker.leases.schedule('job', 5 * MINUTE, () => {}))
  cluster.time.after(newStartMs, () => newWorker.leases.schedule('job', HOUR, () => {}))

  // The run of 00:05 records 00:10 as the next time, at which no process will have the old pattern.
  await cluster.advanceTo(5.1 * MINUTE)
  await cluster.advanceUntilSettled(oldWorker.leases.close())

  expect(await cluster.watchProblems(10 * MINUTE, 5 * SECOND)).toEqual(NO_PROBLEMS)
  expect((await cluster.readTaskStatus('schedule')).pattern).toBe('every 1 h')
  expect(cluster.events('run-skipped')).toEqual([])
})

it.each([false, true])(
  "two processes with different patterns do not keep overwriting the job's record (paused: %s)",
  async (isPaused) => {
    // Records are written with `acquire`.
    const cluster = new ObservedCluster()
    const acquireSpy = vi.fn(cluster.store.acquire.bind(cluster.store))
    cluster.store = { ...cluster.store, acquire: acquireSpy }
    for (const everyMs of [7 * MINUTE, 10 * MINUTE]) cluster.start().leases.schedule('job', everyMs, () => {})
    await cluster.advanceTo(MINUTE)
    if (isPaused) await cluster.operate('pause')

    // Neither pattern has a run between 00:15 and 00:19.
    await cluster.advanceTo(15 * MINUTE)
    acquireSpy.mockClear()
    await cluster.advanceTo(19 * MINUTE)

    expect(acquireSpy).not.toHaveBeenCalled()
  },
)

it('a client with over 1,000 idle jobs reads their progress records only at every second poll', async () => {
  const cluster = new ObservedCluster()
  const inspectSpy = vi.fn(cluster.store.inspect.bind(cluster.store))
  cluster.store = { ...cluster.store, inspect: inspectSpy }
  const { leases } = cluster.start({ faults: () => ({}) })
  for (let index = 0; index <= 1_000; index++) leases.schedule(`job:${index}`, HOUR, () => {})

  await cluster.advanceTo(10 * SECOND)
  inspectSpy.mockClear()
  await cluster.advanceTo(MINUTE)

  // The polls at 25 s and 50 s read the control record. Only the second also reads the progress record, `#last`.
  const keysRead = inspectSpy.mock.calls.map(([key]) => key).filter((key) => key.startsWith('job:0#'))
  expect(keysRead).toEqual(['job:0#ctrl', 'job:0#ctrl', 'job:0#last'])
})
