// The common part of `elect` and `schedule`. Both run a job repeatedly, until a signal asks holdfast to exit. `elect`
// runs the job whenever this process becomes leader, and `schedule` runs it at the scheduled times.

import { accessSync, constants, existsSync, statSync } from 'node:fs'
import { describeCauses, messageOf } from '../../core/causes.js'
import { hidePasswords } from '../../core/passwords.js'
import { commandForKey, survivesMasking } from '../../core/shell.js'
import { createLeases, type Lease, type LeaseClient, type ScheduledRun, type Task } from '../../index.js'
import { INTERRUPT_REASONS, SKIP_REASONS } from '../../tasks/schedule/reports.js'
import { loggedRerunCommand } from '../../tasks/schedule/rerun-command.js'
import { connectAs } from '../connect.js'
import { CliError } from '../exit.js'
import { log, REPEAT_CAUTION, roughDuration } from '../text.js'
import { LEASE_EVENTS, onEvents } from './events.js'
import { JobFailure } from './failure.js'
import type { Job, JobOptions } from './job.js'
import { CLOSE_MS, pathsOf, Runner, startError } from './runner.js'
import { WaitingLine } from './waiting-line.js'

/** How the command has ended. `isShutdown` means that a request to exit has reached the command. */
export interface Ended {
  readonly code: number
  readonly isShutdown: boolean
}

export type RunCommand = (lease: Lease, env?: Readonly<Record<string, string>>) => Promise<Ended>

/**
 * The library's warnings for these events mention options of the API, not of the command line. So holdfast prints its
 * own messages for them.
 */
const TASK_EVENTS = ['work-failed', 'run-skipped', 'run-interrupted'] as const

/** Resolves after a signal has asked holdfast to exit, the command has ended, and its lease is released. */
export async function serve(
  job: Job,
  options: JobOptions & { finishOnShutdown?: boolean; restartInterrupted?: boolean },
  startTask: (leases: LeaseClient, run: RunCommand) => Task,
): Promise<void> {
  checkExecutable(job)
  const { store } = await connectAs(options, { keepsRunning: true })
  const runner = new Runner(job)
  const waitingLine = new WaitingLine(store, Number.POSITIVE_INFINITY)
  runner.signals.letsCommandFinish = options.finishOnShutdown === true
  /** The lease under which the command was last started. */
  let latest: (Lease & Partial<ScheduledRun>) | undefined
  /** The command has its own line, because alerts match the line before it, which may end in an exit code. */
  const logRerunCommand = (scheduledFor: Date): void =>
    log(`to backfill this run: ${loggedRerunCommand(job.key, scheduledFor.getTime())}`)
  /** For a run that has started, and so may have written. */
  const adviseRepeat = (scheduledFor: Date | undefined, isInterrupted = false): void => {
    if (scheduledFor === undefined || (isInterrupted && options.restartInterrupted)) return
    logRerunCommand(scheduledFor)
    log(REPEAT_CAUTION)
  }
  const seeShow = `see ${survivesMasking(job.key) ? commandForKey('show', job.key) : 'holdfast check'}`
  onEvents([...LEASE_EVENTS, ...TASK_EVENTS], (event) => {
    runner.onEvent(event)
    if (event.type === 'work-failed') {
      const retry = event.retryInMs === undefined ? '' : `; trying again in ${roughDuration(event.retryInMs)}`
      const failure = event.cause instanceof JobFailure ? event.cause.logLine : describeCauses(event.cause)
      log(`${hidePasswords(failure)}${retry}`)
      if (event.retryInMs === undefined) adviseRepeat(latest?.scheduledFor, latest?.signal.aborted)
    }
    if (event.type === 'run-interrupted') {
      const [why] = INTERRUPT_REASONS[event.because]
      log(`the run of ${event.scheduledFor.toISOString()} was interrupted on ${event.holder}: ${why}`, seeShow)
      adviseRepeat(event.scheduledFor, true)
    }
    if (options.quiet) return
    waitingLine.onEvent(event)
    if (event.type === 'run-skipped') {
      log(`skipped the run of ${event.scheduledFor.toISOString()}: ${SKIP_REASONS[event.because][0]}`, seeShow)
      logRerunCommand(event.scheduledFor)
    }
  })
  const { holder, ttlMs, marginMs } = job
  const leases = createLeases({ store, holder, ttlMs, marginMs, drainMs: CLOSE_MS })
  const { ended } = runner.signals
  try {
    await new Promise<void>((resolve) => {
      // On shutdown, a running command may take as long as it needs to exit. `task.stop()` would cut that short: it
      // aborts the lease's signal, and the command is then killed after `--grace`. So the task is stopped only after
      // the command has ended.
      let isRunning = false
      const stop = () => void task.stop().then(resolve, () => resolve())
      const task = startTask(leases, async (lease, env) => {
        latest = lease
        isRunning = true
        let isShutdown = false
        try {
          const code = await runner.run(lease, env)
          isShutdown = runner.signals.haveDisturbed(code)
          return { code, isShutdown }
        } catch (error) {
          throw error instanceof CliError ? new JobFailure(error.summary, describeCauses(error)) : error
        } finally {
          isRunning = false
          // A run whose lease's signal has aborted counts as interrupted. An undisturbed run has to end before that.
          if (isShutdown) stop()
          else if (ended.aborted) setImmediate(stop)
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

/**
 * Reports a mistyped command at the start. Otherwise the mistake would show only at a failover, or at the scheduled
 * time.
 */
function checkExecutable(job: Job): void {
  const paths = pathsOf(job.file)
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
