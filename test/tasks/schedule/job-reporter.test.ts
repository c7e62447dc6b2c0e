// The warnings about a run say whether it starts again, and that a fence does not stop a repeat.
import { beforeEach, expect, it } from 'vitest'
import { fixed, type ScheduleOptions } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { MINUTE, SECOND } from '../health/observed-cluster.js'
import { TenantCluster } from './each/tenant-cluster.js'

const RESTARTS = { restartInterrupted: true }
const WILL_START = expect.stringMatching(/will start again[^`]*fence does not stop a repeat[^`]*$/)
const WILL_NOT = expect.stringMatching(/will not start again.*`holdfast run-now .*fence does not stop a repeat/)

let world: TenantCluster
let printed: string[]
beforeEach(() => {
  printed = captureWarnings()
  world = new TenantCluster()
  world.upsertEntries('1 0 1 1 *', 1)
  world.runMs = 10 * MINUTE
})

const warnings = (code = 'RUN_INTERRUPTED'): string[] => printed.filter((line) => line.startsWith(`HOLDFAST_${code}`))

/** Starts a process, and gives it the time to start the run. */
async function worker(options: ScheduleOptions): Promise<ReturnType<TenantCluster['startWorker']>> {
  const node = world.startWorker(options, { onEvent: undefined })
  await world.advance(70 * SECOND)
  return node
}

it.each([
  ['no option', {}, WILL_NOT, 1],
  ['restartInterrupted', RESTARTS, WILL_START, 2],
  ['retryFailed', { retryFailed: fixed({ delayMs: SECOND }) }, WILL_START, 2],
])('with %s, the warning at a shutdown says whether the run starts again', async (_, options, warning, starts) => {
  await world.advanceUntilSettled((await worker(options)).leases.close())
  await worker(options)
  expect([warnings(), world.runs.length]).toEqual([[warning], starts])
})

it('the warning about the third crash of a run announces no restart', async () => {
  for (let count = 0; count < 4; count++) world.crash(await worker(RESTARTS))
  expect([warnings(), world.runs.length]).toEqual([[WILL_START, WILL_START, WILL_NOT], 3])
  expect(warnings('RUN_GIVEN_UP')).toEqual([expect.stringContaining('fence does not stop a repeat')])
})

it('the warning about the third lost lease of a run announces no restart', async () => {
  await worker({ ...RESTARTS, maxHoldMs: 2 * MINUTE })
  await world.advance(10 * MINUTE)
  expect([warnings(), world.runs.length]).toEqual([[WILL_START, WILL_START, WILL_NOT], 3])
})

it('the warning about a crash of two days ago announces no restart', async () => {
  world.crash(await worker(RESTARTS))
  await world.advance(48 * 60 * MINUTE)
  await worker(RESTARTS)
  expect([warnings(), world.runs.length]).toEqual([[WILL_NOT], 1])
})

it.each([
  ['adds', {}, RESTARTS, WILL_NOT],
  ['removes', RESTARTS, {}, expect.stringContaining('only if another process still has restartInterrupted')],
])('a release that %s restartInterrupted promises no restart of an earlier crash', async (_, old, next, warning) => {
  world.crash(await worker(old))
  await worker(next)
  expect([warnings(), world.runs.length]).toEqual([[warning], 1])
})

it('the warning about the run of a removed entry announces no restart', async () => {
  const { leases, refresh } = await worker(RESTARTS)
  world.removeEntries(1)
  await world.advanceUntilSettled(refresh().then(() => leases.close()))
  await worker(RESTARTS)
  expect([warnings(), world.runs.length]).toEqual([[WILL_NOT], 1])
})

it('the warning about a failed run says that a fence does not stop its repeat', async () => {
  world.runMs = SECOND
  world.shouldFail = () => true
  await worker({})
  expect(warnings('WORK_FAILED')).toEqual([expect.stringMatching(/holdfast run-now .*fence does not stop a repeat/)])
})
