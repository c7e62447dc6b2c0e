// The watchdog is a child of the holder, the `holdfast run` process that has the lease. The watchdog starts the user's
// command in a new session. It ends that session in three cases:
// - The lease's deadline passes, because the holder is frozen or cannot renew.
// - The IPC channel closes, because the holder was killed.
// - The holder asks for it.
//
// The session gets SIGTERM, then SIGKILL after `graceMs`. SIGKILL is due at most `graceMs` after the deadline.
// `graceMs` is shorter than the margin, so SIGKILL is due before the lease expires.
//
// A forwarded SIGINT, SIGTERM or SIGQUIT goes to the command's group and its steps under `timeout`. The other groups get
// it once those are empty, so that a supervisor can stop its workers in its own way.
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

/** How often the deadline is checked. Timers stop while the machine sleeps, so one long timer would fire late. */
const CHECK_MS = 250

/** How often a group is polled while its last processes exit. */
const GROUP_POLL_MS = 25

/** A forwarded signal that has reached only the first groups. */
interface PendingStop extends StopOrder {
  readonly signal: NodeJS.Signals
}

interface Watched {
  readonly key: string
  readonly pgid: number
  readonly graceMs: number
  deadline: Instant
  /** Whether the session was signalled. If the command exits by itself, only its own group is awaited. */
  awaitsSession: boolean
  readonly pendingStops: Set<PendingStop>
  /** Null until the watchdog begins to end the session. */
  ending: { readonly by: EndedBy; readonly killAt: Instant; killed: boolean } | null
  exit: ExitStatus | null
}

let watched: Watched | null = null
let timer: NodeJS.Timeout | undefined
let holderLives = true

// Signals are ignored here, and handled by the holder. The watchdog must live as long as the command.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2'] as const)
  process.on(signal, () => {})
// A full pipe or a paused terminal must not delay SIGKILL.
writeInBackground('stderr')

process.on('message', (message: ToWatchdog) => {
  if (message.is === 'start') start(message)
  else if (watched === null) return
  else if (message.is === 'deadline') watched.deadline = message.deadline
  else if (message.is === 'stop') stop(watched, message.signal)
  else end(watched, 'request')
  check()
})

process.on('disconnect', () => {
  holderLives = false
  if (watched === null) exitAfterLog()
  else end(watched, 'holder')
  check()
})

send({ is: 'ready', at: now() })

function start({ command, key, deadline, graceMs }: Extract<ToWatchdog, { is: 'start' }>): void {
  const refuse = (why: NotStarted['why'], message: string) => send({ is: 'not started', why, message })
  if (msUntil(deadline, now()) <= 0) {
    refuse('late', 'its deadline had passed')
    return
  }
  let child: ChildProcess
  try {
    const env = { ...process.env, ...command.env }
    child = spawn(command.file, command.args, { detached: true, stdio: buildStdioOption(command.files), env })
  } catch (error) {
    refuse('not executable', messageOf(error))
    return
  }
  child.on('error', (error: NodeJS.ErrnoException) => {
    if (child.pid !== undefined) return // the command did start
    refuse(error.code === 'ENOENT' ? 'not found' : 'not executable', error.code ?? error.message)
  })
  if (child.pid === undefined) return
  const job: Watched = {
    key,
    pgid: child.pid,
    graceMs,
    deadline,
    awaitsSession: false,
    pendingStops: new Set(),
    ending: null,
    exit: null,
  }
  watched = job
  child.on('exit', (code, signal) => {
    job.exit = { code, signal }
    check()
    if (watched !== null) send({ is: 'exited' })
  })
  send({ is: 'started', pgid: child.pid })
}

/** Checks the deadline and the group, sends the signals that are due, and schedules the next check. */
function check(): void {
  clearTimeout(timer)
  if (watched === null) return
  const isGone = watched.awaitsSession ? isSessionGone : isGroupGone
  if (watched.exit !== null && isGone(watched.pgid)) {
    gone(watched, watched.exit)
    return
  }
  if (msUntil(watched.deadline, now()) <= 0) end(watched, 'deadline')
  const { ending, exit } = watched
  // `end` has signalled all groups, and a worker may take a second signal as a request to abort.
  if (ending === null && exit !== null) continueStops(watched)
  if (ending !== null && (ending.killed || msUntil(ending.killAt, now()) <= 0)) {
    ending.killed = true
    killSession(watched.pgid)
  }
  const due = ending === null ? watched.deadline : ending.killAt
  const every = exit === null ? CHECK_MS : GROUP_POLL_MS
  timer = setTimeout(check, ending?.killed ? GROUP_POLL_MS : Math.max(0, Math.min(every, msUntil(due, now()))))
}

/** Lists all groups before it signals any, so that a clean-up step which a signal handler starts is left to run. */
function stop(job: Watched, signal: NodeJS.Signals): void {
  job.awaitsSession = true
  const order = computeStopOrder(job.pgid)
  for (const pgid of order.first) signalGroup(pgid, signal)
  if (order.others.length > 0) job.pendingStops.add({ ...order, signal })
}

function continueStops(job: Watched): void {
  for (const pending of job.pendingStops) {
    const live = listSessionGroups(job.pgid)
    if (live.some((pgid) => pending.first.has(pgid))) continue
    job.pendingStops.delete(pending)
    // If a group has ended, a process outside the session can have its id.
    for (const pgid of pending.others) if (live.includes(pgid)) signalGroup(pgid, pending.signal)
  }
}

function end(job: Watched, by: EndedBy): void {
  if (job.ending !== null) return
  const at = now()
  const killAt = addMs(minInstant(job.deadline, at), job.graceMs)
  // If the watchdog itself was frozen, `killAt` may already have passed. The lease may then have expired too, so the
  // session gets SIGKILL at once, without SIGTERM.
  const killed = msUntil(killAt, at) <= 0
  job.ending = { by, killAt, killed }
  job.awaitsSession = true
  if (killed) killSession(job.pgid)
  else terminateSession(job.pgid)
  if (by === 'holder') log(`the process that held ${JSON.stringify(job.key)} is gone: stopping its command`)
  if (by === 'deadline') log(`the lease on ${JSON.stringify(job.key)} was not renewed in time: stopping its command`)
}

function gone(job: Watched, exit: ExitStatus): void {
  watched = null
  send({ is: 'gone', ...exit, endedBy: job.ending?.by ?? null }, exitAfterLog)
}

function exitAfterLog(): void {
  process.stderr.write('', () => process.exit())
}

function send(message: FromWatchdog, then: () => void = () => {}): void {
  if (holderLives && process.send !== undefined) process.send(message, undefined, {}, () => then())
  else then()
}
