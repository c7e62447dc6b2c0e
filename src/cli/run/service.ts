// The common part of `elect` and `schedule`: runs a job each time a task of the library calls for it, until a signal.

import { accessSync, constants, existsSync, statSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { messageOf } from '../../core/causes.js'
import { createLeases, type Lease, type LeaseClient, type LeaseEvent, type Task } from '../../index.js'
import { connectAs } from '../connect.js'
import { log, roughDuration } from '../text.js'
import type { Job, JobOptions } from './job.js'
import { CLOSE_MS, Runner, startError } from './runner.js'
import { WaitingLine } from './waiting-line.js'

/** Runs the command under the lease and returns its exit code, or undefined if holdfast is shutting down. */
export type RunCommand = (lease: Lease, env?: Readonly<Record<string, string>>) => Promise<number | undefined>

const SKIP_REASONS = {
  'still-running': 'the previous run was still going',
  'too-late': 'no process could start it in time',
  'store-failed': 'the store failed',
}

/** Resolves after a signal has asked holdfast to exit, the command has ended, and its lease is released. */
export async function serve(
  job: Job,
  options: JobOptions,
  startTask: (leases: LeaseClient, run: RunCommand) => Task,
): Promise<void> {
  checkExecutable(job)
  const { store } = await connectAs(options)
  const runner = new Runner(job)
  const waitingLine = new WaitingLine(store, Number.POSITIVE_INFINITY)
  const onEvent = (event: LeaseEvent) => {
    runner.onEvent(event)
    if (event.type === 'work-failed') {
      const retry = event.retryInMs === undefined ? '' : `; trying again in ${roughDuration(event.retryInMs)}`
      log(`${messageOf(event.cause)}${retry}`)
    }
    if (options.quiet) return
    waitingLine.onEvent(event)
    if (event.type === 'run-skipped')
      log(`skipped the run of ${event.scheduledFor.toISOString()}: ${SKIP_REASONS[event.because]}`)
  }
  const { holder, ttlMs, marginMs } = job
  const leases = createLeases({ store, holder, ttlMs, marginMs, drainMs: CLOSE_MS, onEvent })
  const { ended } = runner.signals
  try {
    await new Promise<void>((resolve) => {
      // Stopping the task aborts its lease, which would kill the command after the grace period. A running command has
      // received the signal and may take its time, so the task is stopped only when the command has ended.
      let isRunning = false
      const stop = () => void task.stop().then(resolve, () => resolve())
      const task = startTask(leases, async (lease, env) => {
        isRunning = true
        try {
          const code = await runner.run(lease, env)
          return ended.aborted ? undefined : code
        } finally {
          isRunning = false
          if (ended.aborted) stop()
        }
      })
      ended.addEventListener('abort', () => {
        if (!isRunning) stop()
      })
    })
  } finally {
    waitingLine.clear()
    await leases.close().catch((error: unknown) => log(messageOf(error)))
    runner.signals.done()
  }
}

/** Reports a mistyped command at the start. Otherwise it would show only at a failover, or at the scheduled time. */
function checkExecutable(job: Job): void {
  const folders = (process.env.PATH ?? '/usr/bin:/bin').split(delimiter)
  const paths = job.file.includes('/') ? [job.file] : folders.map((folder) => join(folder, job.file))
  if (paths.some(isExecutable)) return
  const why = paths.some(existsSync) ? 'not executable' : 'not found'
  throw startError({ is: 'not started', why, message: 'EACCES' }, job)
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    return statSync(path).isFile()
  } catch {
    return false
  }
}
