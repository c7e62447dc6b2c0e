// The steps of `shutdownOnSignals`. The reserve is the end of `timeoutMs` that steps 1 and 2 leave for the others.
//
// | step                                        | waits at most                                           | default |
// | ------------------------------------------- | ------------------------------------------------------- | ------- |
// | 1. Close workers, server and its HTTP/2     | `timeoutMs` minus `drainMs` and the reserve, but at     | 10 s    |
// |    sessions (server.ts)                     | least 10 s or 40 % of `timeoutMs`, whichever is less    |         |
// | 2. `leases.close()`                         | `drainMs`, shortened to leave the reserve. Closing the  | 10 s    |
// |                                             | store can add half the reserve                          |         |
// | 3. Await step 1 again, then cut HTTP/1      | 40 % of the reserve, and half the time left             | 2 s     |
// |    connections                              |                                                         |         |
// | 4. `close()`. After half its time, destroy  | until the deadline                                      |         |
// |    the remaining sockets                    |                                                         |         |
// | 5. Exit                                     | if the signal has another listener: the reserve, within | 0 or    |
// |                                             | the deadline                                            | 5 s     |
//
// The deadline is `timeoutMs` after the signal. If step 2 fails, a job may be running without its lease, so at most the
// reserve remains from then.
//
// A step that throws or hangs is logged, and the next one runs. The exit code is then 1, unless the workers or the server
// were only slow: an open event stream or a long queue job is part of an ordinary deploy. In steps 2 to 4, an uncaught
// error is logged and sets that code too, unless the program has its own listener (uncaught-errors.ts).
import { type Clock, systemClock } from '../core/clock.js'
import { describeDuration } from '../core/durations.js'
import { hidePasswords, hidePasswordsInError } from '../core/passwords.js'
import { waitAtMost } from '../core/time-limit.js'
import { resolveShutdownSettings, type ShutdownOptions, type ShutdownSettings } from './options.js'
import { WatchedServer } from './server.js'
import { handleSignals, type NodeProcess, type SignalHandler } from './signals.js'
import { surviveUncaughtErrors } from './uncaught-errors.js'

/** The reserve is this share of `timeoutMs`, up to `RESERVE_MS_MAX`. */
const RESERVE_SHARE = 0.2
const RESERVE_MS_MAX = 5_000

/** However long `drainMs` is, step 1 gets the lesser of this time and this share of `timeoutMs`. */
const FIRST_WAIT_MS_MIN = 10_000
const FIRST_WAIT_SHARE_MIN = 0.4

/** `leases.close()` closes the store after `drainMs`, and may use this share of the reserve for that. */
const STORE_SHARE_OF_RESERVE = 0.5

/** Step 3 gets the lesser of these two shares. */
const SECOND_WAIT_SHARE_OF_RESERVE = 0.4
const SECOND_WAIT_SHARE_OF_REST = 0.5

/** Sockets stay open for this share of step 4's time, in which `close` can end them in order. */
const SOCKETS_SHARE_OF_REST = 0.5

/**
 * At the first SIGINT or SIGTERM, closes `server` and `workers`, then `leases`, then calls `close`, and exits the
 * process. The exit cuts off any other work. A step that throws or hangs is logged, and the next one runs.
 *
 * Call it once, in a program that runs until it is stopped. In a script, await `leases.close()` instead.
 *
 * Defaults: `timeoutMs` is the client's `drainMs` plus 15,000, so 25,000. If SIGKILL follows after 10 seconds, pass 9,000.
 *
 * @throws `InvalidArgumentError` for an invalid option.
 * @example
 * ```ts
 * shutdownOnSignals({ leases, close: () => console.log('the jobs have ended, so their connections can close') })
 * ```
 */
export function shutdownOnSignals(options: ShutdownOptions = {}): void {
  // Looked up without an import, so that the package also loads on platforms other than Node.
  installShutdown((globalThis as { process: NodeProcess }).process, systemClock, options)
}

export function installShutdown(process: NodeProcess, clock: Clock, options: ShutdownOptions): void {
  handleSignals(process, clock, new Shutdown(process, clock, resolveShutdownSettings(options)))
}

class Shutdown implements SignalHandler {
  readonly #process: NodeProcess
  readonly #clock: Clock
  readonly #settings: ShutdownSettings
  readonly #server: WatchedServer | undefined
  readonly #reserveMs: number
  /** The calls of step 1 that have not settled, by their names in the log. */
  readonly #closing = new Map<string, Promise<unknown>>()
  #deadlineMs = Number.POSITIVE_INFINITY

  constructor(process: NodeProcess, clock: Clock, settings: ShutdownSettings) {
    this.#process = process
    this.#clock = clock
    this.#settings = settings
    this.#server = settings.server && new WatchedServer(clock, settings.server)
    this.#reserveMs = Math.min(RESERVE_SHARE * settings.timeoutMs, RESERVE_MS_MAX)
  }

  discard(): void {
    this.#server?.unwatch()
  }

  async start(hasOtherListener: boolean): Promise<void> {
    this.#endWithin(this.#settings.timeoutMs)
    await this.#stopTakingWork()
    const report = (error: unknown): void => this.#failWith('continuing after an uncaught error:', error)
    await surviveUncaughtErrors(this.#process, report, async () => {
      await this.#closeLeases()
      await this.#awaitAbortedWork()
      await this.#closeApplication()
    })
    this.#exit(hasOtherListener)
  }

  async #stopTakingWork(): Promise<void> {
    const { workers = [], timeoutMs, drainMs } = this.#settings
    this.#beginClosing('server.close()', () => this.#server?.close())
    await this.#attempt('reading workers', () => {
      for (const [i, worker] of [...workers].entries())
        this.#beginClosing(`workers[${i}].close()`, () => worker.close())
    })
    const leastMs = Math.min(FIRST_WAIT_MS_MIN, FIRST_WAIT_SHARE_MIN * timeoutMs)
    await this.#awaitClosing(Math.max(timeoutMs - drainMs - this.#reserveMs, leastMs), 'the shutdown continues')
  }

  async #closeLeases(): Promise<void> {
    const { leases, drainMs: wantedMs } = this.#settings
    const drainMs = Math.max(0, Math.min(wantedMs, Math.floor(this.#leftMs() - this.#reserveMs)))
    const limitMs = drainMs + STORE_SHARE_OF_RESERVE * this.#reserveMs
    const hasClosed = await this.#attemptWithin(limitMs, 'leases.close()', () => leases?.close({ drainMs }))
    if (!hasClosed) this.#endWithin(this.#reserveMs)
  }

  /** Step 2 has aborted the work under leases. Its handlers still have to respond, and its queues to record the failure. */
  async #awaitAbortedWork(): Promise<void> {
    const limitMs = Math.min(SECOND_WAIT_SHARE_OF_RESERVE * this.#reserveMs, SECOND_WAIT_SHARE_OF_REST * this.#leftMs())
    await this.#awaitClosing(limitMs, 'its work will be cut off')
    // A framework's `app.close()` in step 4 would wait for these connections.
    await this.#attempt('server.closeAllConnections()', () => this.#settings.server?.closeAllConnections?.())
  }

  /** `closeAllConnections` skips WebSockets and HTTP/2, for which a framework's `app.close()` would wait forever. */
  async #closeApplication(): Promise<void> {
    const { close } = this.#settings
    const limitMs = this.#leftMs()
    const timer = this.#clock.setTimer(SOCKETS_SHARE_OF_REST * limitMs, () => this.#server?.destroySockets())
    await this.#attemptWithin(limitMs, 'close()', () => close?.())
    timer.cancel()
  }

  #exit(hasOtherListener: boolean): void {
    const exit = (): void => this.#process.exit()
    if (hasOtherListener) this.#clock.setTimer(Math.min(this.#reserveMs, this.#leftMs()), exit).keepAlive(false)
    else exit()
  }

  #beginClosing(name: string, close: () => unknown): void {
    const settled = this.#attempt(name, close).then(() => this.#closing.delete(name))
    this.#closing.set(name, settled)
  }

  async #awaitClosing(limitMs: number, consequence: string): Promise<void> {
    await waitAtMost(this.#clock, limitMs, Promise.all(this.#closing.values()))
    for (const name of this.#closing.keys()) log(`${describeOverdue(name, limitMs)}; ${consequence}`)
  }

  /** Returns whether `call` has succeeded in time. */
  async #attemptWithin(limitMs: number, name: string, call: () => unknown): Promise<boolean> {
    const hasSucceeded = await waitAtMost(this.#clock, limitMs, this.#attempt(name, call))
    if (hasSucceeded === undefined) this.#fail(describeOverdue(name, limitMs))
    return hasSucceeded === true
  }

  /** Returns whether `call` has succeeded. */
  async #attempt(name: string, call: () => unknown): Promise<boolean> {
    try {
      await call()
      return true
    } catch (error) {
      this.#failWith(`${name} failed:`, error)
      return false
    }
  }

  #failWith(message: string, error: unknown): void {
    hidePasswordsInError(error)
    this.#fail(message, typeof error === 'string' ? hidePasswords(error) : error)
  }

  #fail(message: string, ...details: unknown[]): void {
    this.#process.exitCode = 1
    log(message, ...details)
  }

  #endWithin(ms: number): void {
    this.#deadlineMs = Math.min(this.#deadlineMs, this.#clock.monoMs() + ms)
  }

  #leftMs(): number {
    return Math.max(0, this.#deadlineMs - this.#clock.monoMs())
  }
}

const describeOverdue = (name: string, limitMs: number): string =>
  `${name} is still pending after a wait of ${describeDuration(limitMs)}`

/** Node prints a process warning in a later tick, which the exit can prevent. */
const log = (message: string, ...details: unknown[]): void => console.error(`Holdfast shutdown: ${message}`, ...details)
