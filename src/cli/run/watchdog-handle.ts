// The watchdog is a separate process that runs the user's command, and stops the command at the lease's deadline. The
// code in this file runs in the process that holds the lease. It starts the watchdog, and sends the watchdog each new
// deadline. If the watchdog is killed, this code stops the command itself.

import { type ChildProcess, fork } from 'node:child_process'
import { systemClock, type Timer } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import { CliError, EXIT } from '../exit.js'
import { resolveCliFile } from '../files.js'
import { buildStdioOption } from './file-descriptors.js'
import { addMs, type Instant, msUntil, now } from './instants.js'
import type { CommandLine, EndedBy, ExitStatus, FromWatchdog, NotStarted, ToWatchdog } from './messages.js'
import { isSessionGone, killSession, terminateSession } from './process-group.js'

export interface CommandExit extends ExitStatus {
  /** Set if the command was stopped by the watchdog, or because the watchdog died. */
  readonly endedBy: EndedBy | 'watchdog' | null
}

/** `pgid` is the id of the command's process group and session. `gone` resolves once its processes have exited. */
export type StartResult =
  { readonly is: 'started'; readonly pgid: number; readonly gone: Promise<CommandExit> } | NotStarted

export interface WatchdogHandleOptions {
  readonly key: string
  /** The time from SIGTERM to SIGKILL. */
  readonly graceMs: number
  /** Descriptors for the command, which inherits them through the watchdog. */
  readonly files: readonly number[]
  /** Called when the command has exited but its background processes still run. */
  readonly onExited: () => void
}

const WATCHDOG_START_TIMEOUT_MS = 10_000

const SESSION_POLL_INTERVAL_MS = 50

/** Controls one watchdog, which runs one command. Call `WatchdogHandle.start`, then either `run` or `abandon`. */
export class WatchdogHandle {
  readonly #watchdog: ChildProcess
  readonly #options: WatchdogHandleOptions
  readonly #watchdogExited: Promise<void>
  #deadline: Instant | undefined
  #fallbackKillTimer: Timer | undefined

  private constructor(watchdog: ChildProcess, options: WatchdogHandleOptions) {
    this.#watchdog = watchdog
    this.#options = options
    this.#watchdogExited = new Promise((resolve) => watchdog.once('exit', () => resolve()))
  }

  static async start(options: WatchdogHandleOptions): Promise<WatchdogHandle> {
    const forkedAt = now()
    const stdio = buildStdioOption(options.files)
    const unusedFd = stdio.indexOf('ignore')
    stdio[unusedFd === -1 ? stdio.length : unusedFd] = 'ipc'
    const watchdog = fork(resolveCliFile('run/watchdog.js'), [], {
      detached: true,
      execArgv: [],
      stdio,
    })
    watchdog.on('error', () => {}) // the 'exit' event handles failures

    const handle = new WatchdogHandle(watchdog, options)
    const ready = await handle.#waitForMessage(
      (message) => (message.is === 'ready' ? message : undefined),
      WATCHDOG_START_TIMEOUT_MS,
    )
    if (ready === undefined) {
      handle.abandon()
      throw new CliError(
        EXIT.internal,
        'the watchdog process did not start, so the command was not run: check the memory and process limits of this machine',
      )
    }

    // Deadlines are sent as clock readings, so both processes must see the same clocks. If they do, the watchdog's
    // reading lies between `forkedAt` and now. The tolerance of 1 ms allows for the rounding of `Date.now`.
    const clocksDisagree = msUntil(ready.at, forkedAt) < -1 || msUntil(now(), ready.at) < -1
    if (clocksDisagree) {
      handle.abandon()
      throw new CliError(
        EXIT.internal,
        'the clocks of holdfast and its watchdog do not agree, so the command was not run: try again, and report a bug if this repeats',
      )
    }
    return handle
  }

  async run(command: CommandLine, deadline: Instant): Promise<StartResult> {
    this.#deadline = deadline
    const startReply = this.#waitForMessage((message) =>
      message.is === 'started' || message.is === 'not started' ? message : undefined,
    )
    const goneMessage = this.#waitForMessage((message) => {
      if (message.is === 'exited') this.#options.onExited()
      return message.is === 'gone' ? message : undefined
    })
    this.#sendToWatchdog({ is: 'start', command, key: this.#options.key, deadline, graceMs: this.#options.graceMs })

    const started = await startReply
    if (started === undefined)
      throw new CliError(
        EXIT.internal,
        'the watchdog process died before it started the command: check the system log for what killed it',
      )
    if (started.is === 'not started') {
      this.abandon()
      return started
    }

    const { pgid } = started
    const commandExit = goneMessage.then((message) => message ?? this.#endWithoutWatchdog(pgid))
    return { is: 'started', pgid, gone: commandExit.finally(() => this.#fallbackKillTimer?.cancel()) }
  }

  renewed(deadline: Instant): void {
    this.#deadline = deadline
    this.#sendToWatchdog({ is: 'deadline', deadline })
  }

  /**
   * Forwards a signal that stops the whole session. The watchdog sends it, because it must know of the signal before
   * the command exits. Otherwise it would wait only for the command's own group.
   */
  stop(signal: NodeJS.Signals): void {
    this.#sendToWatchdog({ is: 'stop', signal })
  }

  /**
   * Asks the watchdog to stop the command. A frozen watchdog would not react. So if the command is still running at the
   * deadline plus `graceMs`, this process sends SIGKILL itself.
   */
  end(pgid: number): void {
    this.#sendToWatchdog({ is: 'end' })
    const killAt = addMs(this.#deadline ?? now(), this.#options.graceMs)
    this.#fallbackKillTimer = systemClock.setTimer(msUntil(killAt, now()), () => killSession(pgid))
  }

  /** Disconnects from the watchdog, which then exits. For use when no command was started. */
  abandon(): void {
    if (this.#watchdog.connected) this.#watchdog.disconnect()
    this.#watchdog.unref()
  }

  /** Stops the command after the watchdog was killed, because nothing else would enforce the deadline. */
  async #endWithoutWatchdog(pgid: number): Promise<CommandExit> {
    const noticedAt = now()
    const { graceMs } = this.#options
    const untilDeadlineMs = msUntil(this.#deadline ?? noticedAt, noticedAt)
    // If the deadline has already passed, the grace period counts from the deadline.
    const killAt = addMs(noticedAt, Math.min(graceMs, untilDeadlineMs + graceMs))

    terminateSession(pgid)
    while (!isSessionGone(pgid)) {
      if (msUntil(killAt, now()) <= 0) killSession(pgid)
      await sleep(systemClock, SESSION_POLL_INTERVAL_MS)
    }
    return { code: null, signal: null, endedBy: 'watchdog' }
  }

  #sendToWatchdog(message: ToWatchdog): void {
    if (this.#watchdog.connected) this.#watchdog.send(message, () => {})
  }

  /** Returns undefined on a timeout, or if the watchdog exits first. */
  #waitForMessage<Message>(
    pick: (message: FromWatchdog) => Message | undefined,
    timeoutMs?: number,
  ): Promise<Message | undefined> {
    return new Promise((resolve) => {
      const done = (message: Message | undefined) => {
        this.#watchdog.off('message', listener)
        clearTimeout(timer)
        resolve(message)
      }
      const listener = (message: FromWatchdog) => {
        const picked = pick(message)
        if (picked !== undefined) done(picked)
      }

      const timer = timeoutMs === undefined ? undefined : setTimeout(done, timeoutMs, undefined)
      this.#watchdog.on('message', listener)
      // Node can report the exit before it has read the last message. So wait for two `setImmediate` callbacks: Node
      // reads the IPC channel between them.
      void this.#watchdogExited.then(() => setImmediate(() => setImmediate(done, undefined)))
    })
  }
}
