// @module-tag isolated
// The warnings that `retryFailed` and `scheduleEach` print, in virtual time.
import { expect, it } from 'vitest'
import { fixed } from '../../../../src/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { MINUTE } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

it("a failed attempt's warning announces the next attempt, and the last one gives a rerun command", async () => {
  const cluster = new TenantCluster()
  const warnings = captureWarnings()
  cluster.upsertEntries(HOURLY_AT_10, 1)
  cluster.shouldFail = () => true

  cluster.startWorker({ retryFailed: fixed({ delayMs: 2 * MINUTE, maxAttempts: 2 }) })
  await cluster.advanceTo(15 * MINUTE)

  expect(warnings).toEqual([
    expect.stringMatching(/"sync:1" failed: broken\. Attempt 2 is planned for 2026-01-01T00:12:01\./),
    expect.stringMatching(/"sync:1" failed: broken\. .*holdfast run-now sync:1 --scheduled-for/),
  ])
})

it('the warning about a run that is skipped while it waits for a permit advises raising the limit', async () => {
  const cluster = new TenantCluster()
  const warnings = captureWarnings()
  // `long` holds the only permit from 00:10 to 00:13, so the run of 00:12 replaces that of 00:11.
  cluster.upsertEntries(HOURLY_AT_10, 'long')
  cluster.upsertEntries('11,12 * * * *', 'short')
  cluster.runMs = 3 * MINUTE

  cluster.startWorker({ limit: 1 })
  await cluster.advanceTo(14 * MINUTE)

  expect(warnings).toEqual([expect.stringMatching(/"sync:short" for \S+00:11.*waiting for a permit.*Raise limit/)])
})

it('the warnings about an outage during a wait for a permit blame the store, not the limit or the job', async () => {
  const cluster = new TenantCluster()
  const warnings = captureWarnings()
  cluster.upsertEntries('11,12 * * * *', 'short')
  const { network } = cluster.startWorker({ limit: 1 })
  await cluster.advanceTo(10.9 * MINUTE)

  network.always('any', { dropBefore: 'error' })
  await cluster.advanceTo(12.25 * MINUTE)
  network.heal()
  await cluster.advanceTo(14 * MINUTE)

  expect(cluster.scheduledMinutes('short')).toEqual([12])
  expect(warnings).toContainEqual(expect.stringMatching(/"sync:short" for \S+00:11\S+ was skipped: the store failed/))
  expect(warnings).toContainEqual(expect.stringMatching(/Holdfast could not coordinate "sync:short"/))
  expect(warnings.join()).not.toMatch(/Raise limit|the work for/)
})

it('the warning about a run that is too long for finishOnShutdown advises raising drainMs', async () => {
  const cluster = new TenantCluster()
  const warnings = captureWarnings()
  cluster.upsertEntries(HOURLY_AT_10, 'long')
  cluster.runMs = 3 * MINUTE
  const { leases } = cluster.startWorker({ finishOnShutdown: true })
  await cluster.advanceTo(11 * MINUTE)

  await cluster.advanceUntilSettled(leases.close())

  expect(warnings).toEqual([expect.stringMatching(/its process shut down.* a drainMs above their duration/)])
})

it('an invalid entry warns once, and a failing list warns once a minute without revealing its password', async () => {
  const cluster = new TenantCluster()
  const warnings = captureWarnings()
  cluster.upsertEntries('at noon', 7)
  cluster.startWorker()
  await cluster.advanceTo(2.25 * MINUTE)

  cluster.list = () => Promise.reject(new Error('no connection to postgres://app:secret@db'))
  await cluster.advanceTo(5 * MINUTE)

  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_SCHEDULE_MISCONFIGURED: the entry "sync:7" does not run: cron must/),
    expect.stringMatching(/^HOLDFAST_LIST_BROKEN: the set "sync" has invalid rows\. 1 entry does not run: "7"/),
    ...Array(3).fill(
      expect.stringMatching(
        /^HOLDFAST_WORK_FAILED: (\d+ more .* ago: )?the list of the set "sync" could not be read: no conn/,
      ),
    ),
  ])
  expect(warnings.join()).not.toContain('secret')
})
