// A command must not outlive its lease, even if the holder (the holdfast process that has the lease) freezes or
// dies. So a child of the holder, this watchdog, starts the command in a new POSIX session, and ends that session if:
// - The lease's deadline passes, because the holder is frozen or cannot renew.
// - The IPC channel closes, because the holder was killed.
// - The holder asks for it.
//
// The session gets SIGTERM, then SIGKILL after `graceMs`. SIGKILL is due at most `graceMs` after the deadline.
// The deadline is more than `graceMs` before the lease expires in the store, so SIGKILL is due before the expiry.
//
// A forwarded SIGINT, SIGTERM or SIGQUIT goes first to the command's process group and to any `timeout` programs that
// it runs. The other groups get it once those are empty, so that a supervisor can stop its workers in its own way.
//
// The watchdog has its own session, so Ctrl-C and Ctrl-Z do not reach it. Neither does the SIGKILL of an outer
// `holdfast run`, so a nested command that ignores SIGTERM can outlive the outer lease by the inner `graceMs`.
//
// The watchdog, not the holder, starts the command. Otherwise the holder could die before it has told the watchdog
// about the command, and the command would keep running.

import { type ChildProcess, spawn } from 'node:child_process'
import { messageOf } from '../../core/causes.js'
import { writeInBackground } from '../streams.js'
import { log } from '../text.js'
import { buildStdioOption } from './file-descriptors.js'
import { addMs, type Instant, minInstant, msUntil, now } from './instants.js'
import type { EndedBy, ExitStatus, FromWatchdog, NotStarted, ToWatchdog } from './messages.js'
import {
  computeStopOrder,
  isGroupGone,
  isSessionGone,
  killSession,
  listSessionGroups,
  type StopOrder,
  signalGroup,
  terminateSession,
} from './process-group.js'

/** Timers stop while the machine sleeps, so one long timer would fire late. */
const DEADLINE_CHECK_INTERVAL_MS = 250

const GROUP_POLL_INTERVAL_MS = 25

/** A forwarded signal that has reached only the first groups. */
interface PendingStop extends StopOrder {
  readonly signal: NodeJS.Signals
}

interface WatchedJob {
  readonly key: string
  readonly pgid: number
  readonly graceMs: number
  deadline: Instant
  /** Whether the session was signalled. If the command exits by itself, only its own group is awaited. */
  awaitsSession: boolean
  readonly pendingStops: Set<PendingStop>
  /** Null until the watchdog begins to end the session. */
  ending: { readonly by: EndedBy; readonly killAt: Instant; killed: boolean } | null
  /** Set once the command itself has exited. Its children may still be running. */
  exit: ExitStatus | null
}

let watchedJob: WatchedJob | null = null
let checkTimer: NodeJS.Timeout | undefined
let isHolderAlive = true

// Signals are ignored here, and handled by the holder. The watchdog must live as long as the command.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2'] as const)
  process.on(signal, () => {})
// A full pipe or a paused terminal must not delay SIGKILL.
writeInBackground('stderr')

process.on('message', (message: ToWatchdog) => {
  if (message.is === 'start') startCommand(message)
  else if (watchedJob === null) return
  else if (message.is === 'deadline') watchedJob.deadline = message.deadline
  else if (message.is === 'stop') forwardToFirstGroups(watchedJob, message.signal)
  else beginTermination(watchedJob, 'request')
  superviseJob()
})

process.on('disconnect', () => {
  isHolderAlive = false
  if (watchedJob === null) flushLogAndExit()
  else beginTermination(watchedJob, 'holder')
  superviseJob()
})

sendToHolder({ is: 'ready', at: now() })

function startCommand({ command, key, deadline, graceMs }: Extract<ToWatchdog, { is: 'start' }>): void {
  const reportNotStarted = (why: NotStarted['why'], message: string) =>
    sendToHolder({ is: 'not started', why, message })
  if (msUntil(deadline, now()) <= 0) {
    reportNotStarted('late', 'its deadline had passed')
    return
  }

  let child: ChildProcess
  try {
    const env = { ...process.env, ...command.env }
    child = spawn(command.file, command.args, { detached: true, stdio: buildStdioOption(command.files), env })
  } catch (error) {
    reportNotStarted('not executable', messageOf(error))
    return
  }
  child.on('error', (error: NodeJS.ErrnoException) => {
    if (child.pid !== undefined) return // the command did start
    reportNotStarted(error.code === 'ENOENT' ? 'not found' : 'not executable', error.code ?? error.message)
  })
  if (child.pid === undefined) return

  const job: WatchedJob = {
    key,
    pgid: child.pid,
    graceMs,
    deadline,
    awaitsSession: false,
    pendingStops: new Set(),
    ending: null,
    exit: null,
  }
  watchedJob = job
  child.on('exit', (code, signal) => {
    job.exit = { code, signal }
    superviseJob()
    if (watchedJob !== null) sendToHolder({ is: 'exited' })
  })
  sendToHolder({ is: 'started', pgid: child.pid })
}

function superviseJob(): void {
  clearTimeout(checkTimer)
  if (watchedJob === null) return

  const isGone = watchedJob.awaitsSession ? isSessionGone : isGroupGone
  if (watchedJob.exit !== null && isGone(watchedJob.pgid)) {
    reportGoneAndExit(watchedJob, watchedJob.exit)
    return
  }

  if (msUntil(watchedJob.deadline, now()) <= 0) beginTermination(watchedJob, 'deadline')
  const { ending, exit } = watchedJob
  // `beginTermination` signals all groups. Do not signal them again, which a worker may take as a request to abort.
  if (ending === null && exit !== null) forwardToRemainingGroups(watchedJob)
  if (ending !== null && (ending.killed || msUntil(ending.killAt, now()) <= 0)) {
    ending.killed = true
    killSession(watchedJob.pgid)
  }

  checkTimer = setTimeout(superviseJob, nextCheckDelayMs(watchedJob))
}

function nextCheckDelayMs({ deadline, ending, exit }: WatchedJob): number {
  if (ending?.killed) return GROUP_POLL_INTERVAL_MS
  const nextSignalAt = ending === null ? deadline : ending.killAt
  const intervalMs = exit === null ? DEADLINE_CHECK_INTERVAL_MS : GROUP_POLL_INTERVAL_MS
  return Math.max(0, Math.min(intervalMs, msUntil(nextSignalAt, now())))
}

/** Lists all groups before it signals any, so that a clean-up step which a signal handler starts is left to run. */
function forwardToFirstGroups(job: WatchedJob, signal: NodeJS.Signals): void {
  job.awaitsSession = true
  const order = computeStopOrder(job.pgid)
  for (const pgid of order.first) signalGroup(pgid, signal)
  if (order.others.length > 0) job.pendingStops.add({ ...order, signal })
}

function forwardToRemainingGroups(job: WatchedJob): void {
  for (const pending of job.pendingStops) {
    const liveGroups = listSessionGroups(job.pgid)
    if (liveGroups.some((pgid) => pending.first.has(pgid))) continue
    job.pendingStops.delete(pending)
    // If a group has ended, a process outside the session can have its id.
    for (const pgid of pending.others) if (liveGroups.includes(pgid)) signalGroup(pgid, pending.signal)
  }
}

function beginTermination(job: WatchedJob, by: EndedBy): void {
  if (job.ending !== null) return
  const at = now()
  const killAt = addMs(minInstant(job.deadline, at), job.graceMs)
  // If the watchdog itself was frozen, `killAt` may already have passed. The lease may then have expired too, so the
  // session gets SIGKILL at once, without SIGTERM.
  const isKillOverdue = msUntil(killAt, at) <= 0
  job.ending = { by, killAt, killed: isKillOverdue }
  job.awaitsSession = true

  if (isKillOverdue) killSession(job.pgid)
  else terminateSession(job.pgid)
  if (by === 'holder') log(`the process that held ${JSON.stringify(job.key)} is gone: stopping its command`)
  if (by === 'deadline') log(`the lease on ${JSON.stringify(job.key)} was not renewed in time: stopping its command`)
}

function reportGoneAndExit(job: WatchedJob, exit: ExitStatus): void {
  watchedJob = null
  sendToHolder({ is: 'gone', ...exit, endedBy: job.ending?.by ?? null }, flushLogAndExit)
}

function flushLogAndExit(): void {
  process.stderr.write('', () => process.exit())
}

function sendToHolder(message: FromWatchdog, onDone: () => void = () => {}): void {
  if (isHolderAlive && process.send !== undefined) process.send(message, undefined, {}, () => onDone())
  else onDone()
}
