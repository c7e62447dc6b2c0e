// @module-tag isolated
// A job that has finished its last batch stops its own task, which aborts its own signal. Time is virtual.
import { expect, it } from 'vitest'
import type { CurrentRun, Task } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { MINUTE, ObservedCluster } from '../health/observed-cluster.js'

async function runJob(work: (run: CurrentRun, task: Task) => unknown) {
  const warnings = captureWarnings()
  const cluster = new ObservedCluster()
  const task: Task = cluster.start().leases.schedule('job', MINUTE, (run) => work(run, task))
  await cluster.advanceTo(3.5 * MINUTE)
  return { warnings, runs: (await cluster.readTaskStatus('schedule')).runs }
}

it('a job that stops its task is recorded as stopped rather than shut down, and is advised to call markDone', async () => {
  const { warnings, runs } = await runJob((_, task) => void task.stop())

  expect(runs).toMatchObject([{ outcome: 'interrupted', error: 'its task was stopped' }])
  expect(warnings).toEqual([expect.stringMatching(/its task was stopped.* call markDone\(\) first/)])
})

it('a job that calls markDone before it stops its task succeeds, and does not run again', async () => {
  const { warnings, runs } = await runJob(({ markDone }, task) => {
    markDone()
    void task.stop()
  })

  expect(runs).toMatchObject([{ outcome: 'ok' }])
  expect(warnings).toEqual([])
})

it('a job that awaits the stop of its task gets an error that names the wait for itself', async () => {
  const { warnings } = await runJob((_, task) => task.stop())

  expect(warnings).toContainEqual(expect.stringContaining('awaits its own stop() or close() waits for itself'))
})
