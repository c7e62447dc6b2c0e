// @module-tag isolated
// The warning about an interrupted or failed run must say truthfully whether the run will start again, and caution that
// a fence does not stop a repeat. The job is a schedule set with one entry, which runs once, at 00:01.
import { beforeEach, expect, it } from 'vitest'
import { fixed, type ScheduleOptions } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { MINUTE, SECOND } from '../health/observed-cluster.js'
import { TenantCluster } from './each/tenant-cluster.js'

const WITH_RESTART = { restartInterrupted: true }
/** This warning must not offer a command, which would be in backticks. */
const WILL_RESTART = expect.stringMatching(/will start again[^`]*fence does not stop a repeat[^`]*$/)
const WILL_NOT_RESTART = expect.stringMatching(/will not start again.*`holdfast run-now .*fence does not stop a repeat/)

let cluster: TenantCluster
let warnings: string[]
beforeEach(() => {
  warnings = captureWarnings()
  cluster = new TenantCluster()
  cluster.upsertEntries('1 0 1 1 *', 1)
  cluster.runMs = 10 * MINUTE
})

const warningsWithCode = (code: string): string[] => warnings.filter((line) => line.startsWith(`HOLDFAST_${code}`))

/** Starts a process that prints its warnings, and waits long enough for it to start or restart the run. */
async function startWorker(options: ScheduleOptions): Promise<ReturnType<TenantCluster['startWorker']>> {
  const node = cluster.startWorker(options)
  await cluster.advance(70 * SECOND)
  return node
}

it.each([
  ['the default options', {}, WILL_NOT_RESTART, 1],
  ['restartInterrupted', WITH_RESTART, WILL_RESTART, 2],
  ['retryFailed', { retryFailed: fixed({ delayMs: SECOND }) }, WILL_RESTART, 2],
])('with %s, the warning at a shutdown says whether the run starts again', async (_, options, warning, startCount) => {
  const { leases } = await startWorker(options)

  await cluster.advanceUntilSettled(leases.close())
  await startWorker(options)

  expect(warningsWithCode('RUN_INTERRUPTED')).toEqual([warning])
  expect(cluster.runs).toHaveLength(startCount)
})

it('the warning about the third crash of a run says that it will not restart', async () => {
  // Each crash is reported by the next worker, so the third needs a fourth worker.
  for (let count = 0; count < 4; count++) cluster.crash(await startWorker(WITH_RESTART))

  expect(warningsWithCode('RUN_INTERRUPTED')).toEqual([WILL_RESTART, WILL_RESTART, WILL_NOT_RESTART])
  expect(cluster.runs).toHaveLength(3)
  expect(warningsWithCode('RUN_GIVEN_UP')).toEqual([expect.stringContaining('fence does not stop a repeat')])
})

it('the warning about the third lost lease of a run says that it will not restart', async () => {
  await startWorker({ ...WITH_RESTART, maxHoldMs: 2 * MINUTE })

  await cluster.advance(10 * MINUTE)

  expect(warningsWithCode('RUN_INTERRUPTED')).toEqual([WILL_RESTART, WILL_RESTART, WILL_NOT_RESTART])
  expect(cluster.runs).toHaveLength(3)
})

it('the warning about a run that crashed two days ago says that it will not restart', async () => {
  cluster.crash(await startWorker(WITH_RESTART))

  await cluster.advance(48 * 60 * MINUTE)
  await startWorker(WITH_RESTART)

  expect(warningsWithCode('RUN_INTERRUPTED')).toEqual([WILL_NOT_RESTART])
  expect(cluster.runs).toHaveLength(1)
})

it.each([
  ['adds', {}, WITH_RESTART, WILL_NOT_RESTART],
  ['removes', WITH_RESTART, {}, expect.stringContaining('only if another process still has restartInterrupted')],
])(
  'after a deploy that %s restartInterrupted, the warning about an earlier crash promises no restart',
  async (_, oldOptions, newOptions, warning) => {
    cluster.crash(await startWorker(oldOptions))

    await startWorker(newOptions)

    expect(warningsWithCode('RUN_INTERRUPTED')).toEqual([warning])
    expect(cluster.runs).toHaveLength(1)
  },
)

it('the warning about the interrupted run of a removed entry says that it will not restart', async () => {
  const { leases, refresh } = await startWorker(WITH_RESTART)

  cluster.removeEntries(1)
  await cluster.advanceUntilSettled(refresh().then(() => leases.close()))
  await startWorker(WITH_RESTART)

  expect(warningsWithCode('RUN_INTERRUPTED')).toEqual([WILL_NOT_RESTART])
  expect(cluster.runs).toHaveLength(1)
})

it('the warning about a failed run gives the command to repeat it, and says that a fence does not stop that', async () => {
  cluster.runMs = SECOND
  cluster.shouldFail = () => true

  await startWorker({})

  expect(warningsWithCode('WORK_FAILED')).toEqual([
    expect.stringMatching(/holdfast run-now .*fence does not stop a repeat/),
  ])
})
