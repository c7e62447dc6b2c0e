// The warnings of `retryFailed` and `scheduleEach` in a program without a listener, in virtual time.
import { expect, it } from 'vitest'
import { fixed } from '../../../../src/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { MINUTE } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

const NO_LISTENER = { onEvent: undefined }

it('a failed attempt names the next one, and only the last gives the command that repeats the run', async () => {
  const [world, printed] = [new TenantCluster(), captureWarnings()]
  world.upsertEntries(HOURLY_AT_10, 1)
  world.shouldFail = () => true
  world.startWorker({ retryFailed: fixed({ delayMs: 2 * MINUTE, maxAttempts: 2 }) }, NO_LISTENER)
  await world.advanceTo(15 * MINUTE)
  expect(printed).toEqual([
    expect.stringMatching(/"sync:1" failed: broken\. Attempt 2 is planned for 2026-01-01T00:12:01\./),
    expect.stringMatching(/"sync:1" failed: broken\. .*holdfast run-now sync:1 --scheduled-for/),
  ])
})

it('a time that passes during a wait for a permit is blamed on the limit', async () => {
  const [world, printed] = [new TenantCluster(), captureWarnings()]
  world.upsertEntries(HOURLY_AT_10, 'long')
  world.upsertEntries('11,12 * * * *', 'short')
  world.runMs = 3 * MINUTE
  world.startWorker({ limit: 1 }, NO_LISTENER)
  await world.advanceTo(14 * MINUTE)
  expect(printed).toEqual([expect.stringMatching(/"sync:short" for \S+00:11.*waiting for a permit.*Raise limit/)])
})

it('an outage during a wait for a permit is blamed on the store, and not on the limit or the job', async () => {
  const [world, printed] = [new TenantCluster(), captureWarnings()]
  world.upsertEntries('11,12 * * * *', 'short')
  const { network } = world.startWorker({ limit: 1 }, NO_LISTENER)
  await world.advanceTo(10.9 * MINUTE)
  network.always('any', { dropBefore: 'error' })
  await world.advanceTo(12.25 * MINUTE)
  network.heal()
  await world.advanceTo(14 * MINUTE)
  expect(world.scheduledMinutes('short')).toEqual([12])
  expect(printed).toContainEqual(expect.stringMatching(/"sync:short" for \S+00:11\S+ was skipped: the store failed/))
  expect(printed).toContainEqual(expect.stringMatching(/Holdfast could not coordinate "sync:short"/))
  expect(printed.join()).not.toMatch(/Raise limit|the work for/)
})

it('a run that outlasts the time of finishOnShutdown gets the advice to raise drainMs', async () => {
  const [world, printed] = [new TenantCluster(), captureWarnings()]
  world.upsertEntries(HOURLY_AT_10, 'long')
  world.runMs = 3 * MINUTE
  const { leases } = world.startWorker({ finishOnShutdown: true }, NO_LISTENER)
  await world.advanceTo(11 * MINUTE)
  await world.advanceUntilSettled(leases.close())
  expect(printed).toEqual([expect.stringMatching(/its process shut down.* a drainMs above their duration/)])
})

it('a failing list is printed once a minute, and an invalid entry once', async () => {
  const [world, printed] = [new TenantCluster(), captureWarnings()]
  world.upsertEntries('at noon', 7)
  world.startWorker({}, NO_LISTENER)
  await world.advanceTo(2.25 * MINUTE)
  world.list = () => Promise.reject(new Error('no connection to postgres://app:secret@db'))
  await world.advanceTo(5 * MINUTE)
  expect(printed).toEqual([
    expect.stringMatching(/^HOLDFAST_SCHEDULE_MISCONFIGURED: the entry "sync:7" does not run: cron must/),
    expect.stringMatching(/^HOLDFAST_LIST_BROKEN: the set "sync" has invalid rows\. 1 entry does not run: "7"/),
    ...Array(3).fill(
      expect.stringMatching(
        /^HOLDFAST_WORK_FAILED: (\d+ more .* ago: )?the list of the set "sync" could not be read: no conn/,
      ),
    ),
  ])
  expect(printed.join()).not.toContain('secret')
})
