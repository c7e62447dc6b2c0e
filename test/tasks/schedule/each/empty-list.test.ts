// @module-tag isolated
// A list that is empty by mistake stops every tenant. That must raise an alert, and must not cost their records. Time
// is virtual.
import { beforeEach, expect, it } from 'vitest'
import { fixed } from '../../../../src/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { DAY, HOUR, MINUTE } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

let cluster: TenantCluster
beforeEach(() => {
  captureWarnings() // silences the warning about the empty list
  cluster = new TenantCluster()
  cluster.upsertEntries(HOURLY_AT_10, 1, 2)
})

async function runOnceAndEmptyList(): Promise<void> {
  await cluster.advanceTo(11 * MINUTE)
  cluster.rows = []
  await cluster.advanceTo(16 * MINUTE)
}

it('entries that return after an empty list still have their history and their planned retry', async () => {
  cluster.shouldFail = ({ attempt }) => attempt === 1
  cluster.startWorker({ retryFailed: fixed({ delayMs: 10 * MINUTE }) })
  await runOnceAndEmptyList()

  // The table is refilled in two steps.
  cluster.upsertEntries(HOURLY_AT_10, 1)
  await cluster.advance(MINUTE)
  cluster.upsertEntries(HOURLY_AT_10, 2)
  await cluster.advanceTo(25 * MINUTE)

  expect([1, 2].map((id) => cluster.scheduledMinutes(id))).toEqual([
    [10, 10],
    [10, 10],
  ])
  expect(await cluster.readProblems()).toEqual([])
})

it('the records of an empty list are deleted after a week, and not before', async () => {
  const firstWorker = cluster.startWorker()
  await runOnceAndEmptyList()
  await cluster.advanceUntilSettled(firstWorker.leases.close())

  const listKeysAt = async (ms: number): Promise<string[]> => {
    await cluster.advanceTo(ms)
    const { leases } = cluster.startWorker()
    await cluster.advance(5 * MINUTE)
    await cluster.advanceUntilSettled(leases.close())
    return cluster.listKeys()
  }

  expect(await listKeysAt(7 * DAY - HOUR)).toEqual(expect.arrayContaining(['sync:1#last', 'sync:2#last']))
  expect(await listKeysAt(7 * DAY + HOUR)).toEqual([])
})

it('an empty list raises "List broken" until its entries are forgotten', async () => {
  cluster.startWorker()
  await runOnceAndEmptyList()
  expect(await cluster.readProblems()).toEqual([expect.stringMatching(/^List broken: .* 2 entries have records/)])

  for (const id of [1, 2]) expect(await cluster.operate('forget', `sync:${id}`)).toBe(true)
  await cluster.advance(5 * MINUTE)

  expect(await cluster.readProblems()).toEqual([])
  expect(await cluster.listKeys()).toEqual([])
})

it('an empty list is no problem if only one unpaused entry has records, as after the last tenant has left', async () => {
  cluster.startWorker()
  await cluster.advance(MINUTE)
  await cluster.operate('pause', 'sync:1')

  await runOnceAndEmptyList()

  expect(await cluster.readProblems()).toEqual([])
})
