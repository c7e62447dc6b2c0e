// Time limits for the statements that `fence.transaction` sends itself. If the server's host dies, its connections stay
// open and never respond. Without a limit, a leader would keep its lease while it waits for such a connection.
import { type Clock, systemClock } from '../core/clock.js'
import { StoreError } from '../core/errors.js'
import { type Warning, warn } from '../core/warnings.js'

const RESPONSE_LIMIT_MS = 10_000
const OVERDUE_MS = 20_000
const TICK_MS = 250

/** Tests pass the clock of these limits under this key of a fence's options. No entry of the package exports it. */
export const RESPONSE_CLOCK_OPTION = Symbol('clock of the response limits')

/** The transaction has not sent its commit, so another connection may repeat the check. */
export class NoResponseError extends StoreError {
  constructor(limitMs: number) {
    super(
      `the database did not respond to a statement of the fence within ${Math.round(limitMs / 1000)} s: check the server, the network, whether a proxy such as PgBouncer has a free connection, and whether a migration or a backup has locked the fence's table`,
      { outcome: 'none' },
    )
  }
}

interface Countdown {
  leftMs: number
  /** While this returns true, the time does not count. */
  readonly isPaused?: (() => boolean) | undefined
  expire(): void
}

/**
 * One timer for all statements of a fence, so that a statement neither sets a timer nor reads the clock. It counts
 * ticks, so a blocked event loop uses up only one tick of a limit.
 */
export class ResponseTimer {
  readonly clock: Clock
  readonly #countdowns = new Set<Countdown>()
  #isTicking = false

  constructor(options: object & { [RESPONSE_CLOCK_OPTION]?: Clock }) {
    this.clock = options[RESPONSE_CLOCK_OPTION] ?? systemClock
  }

  start(countdown: Countdown): void {
    this.#countdowns.add(countdown)
    if (!this.#isTicking) this.#arm()
  }

  stop(countdown: Countdown): void {
    this.#countdowns.delete(countdown)
  }

  #arm(): void {
    this.#isTicking = true
    this.clock.setTimer(TICK_MS, () => this.#tick()).keepAlive(false)
  }

  #tick(): void {
    this.#isTicking = false
    if (this.#countdowns.size > 0) this.#arm()
    for (const countdown of this.#countdowns) {
      if (countdown.isPaused?.()) continue
      countdown.leftMs -= TICK_MS
      // The first tick can come immediately. One more tick lets Node read a response that has arrived in time.
      if (countdown.leftMs > -2 * TICK_MS) continue
      this.stop(countdown)
      countdown.expire()
    }
  }
}

/** Waits for the responses on the connection of one transaction. */
export interface ResponseTimeouts {
  /**
   * Sends a statement, and rejects with NoResponseError at its limit. After that, it rejects all statements without
   * sending them. So the rollback fails too, which closes the connection.
   */
  withTimeout<T>(send: () => PromiseLike<T>, isPaused?: () => boolean): Promise<T>
  /** Adds `waitMs` to the limit of each statement that `wait` sends, because it may wait that long for a lock. */
  withExtraTime<T>(waitMs: number, wait: () => Promise<T>): Promise<T>
  /** Waits without a limit for a `begin` that is probably queued in a proxy. Prints a warning if it takes long. */
  awaitQueuedBegin<T>(response: Promise<T>): Promise<T>
  /** Waits without a limit, because an abandoned commit can still succeed. Prints a warning if it takes long. */
  awaitCommit<T>(response: Promise<T>): Promise<T>
}

/** For the application's own transactions, and those of other features. */
export const NO_RESPONSE_TIMEOUTS: ResponseTimeouts = {
  withTimeout: async (send) => send(),
  withExtraTime: (_, wait) => wait(),
  awaitQueuedBegin: (response) => response,
  awaitCommit: (response) => response,
}

export class FenceResponseTimeouts implements ResponseTimeouts {
  /** Set once a statement has exceeded its limit. */
  timeoutError: NoResponseError | undefined
  #waitMs = 0
  readonly #timer: ResponseTimer
  readonly #key: string | undefined

  /** `key` names the transaction in a warning. */
  constructor(timer: ResponseTimer, key?: string) {
    this.#timer = timer
    this.#key = key
  }

  withTimeout<T>(send: () => PromiseLike<T>, isPaused?: () => boolean): Promise<T> {
    return new Promise((resolve, reject) => {
      if (this.timeoutError !== undefined) throw this.timeoutError
      const limitMs = RESPONSE_LIMIT_MS + this.#waitMs
      const expire = (): void => {
        this.timeoutError = new NoResponseError(limitMs)
        reject(this.timeoutError)
      }
      this.#count(send(), { leftMs: limitMs, isPaused, expire }, resolve, reject)
    })
  }

  async withExtraTime<T>(waitMs: number, wait: () => Promise<T>): Promise<T> {
    this.#waitMs = waitMs
    try {
      return await wait()
    } finally {
      this.#waitMs = 0
    }
  }

  awaitQueuedBegin<T>(response: Promise<T>): Promise<T> {
    return this.#warnIfOverdue(response, 'begin', {
      code: 'HOLDFAST_FENCE_OVERDUE',
      nextStep:
        'The call keeps waiting. Check whether a proxy such as PgBouncer is paused or has no free connection, and check the server and the network. Set maxHoldMs, so that another process can take over',
    })
  }

  awaitCommit<T>(response: Promise<T>): Promise<T> {
    return this.#warnIfOverdue(response, 'commit', {
      code: 'HOLDFAST_COMMIT_OVERDUE',
      nextStep:
        'It can still succeed, so the call keeps waiting. Check the server, its standbys and the network. Set maxHoldMs, so that another process can take over',
    })
  }

  #warnIfOverdue<T>(response: Promise<T>, statement: string, trouble: Pick<Warning, 'code' | 'nextStep'>): Promise<T> {
    const expire = (): void =>
      warn(this.#timer.clock, {
        ...trouble,
        key: this.#key,
        summary: `the ${statement} of a fenced transaction for ${JSON.stringify(this.#key)} has had no response for ${OVERDUE_MS / 1000} s`,
      })
    return new Promise((resolve, reject) => {
      this.#count(response, { leftMs: OVERDUE_MS, expire }, resolve, reject)
    })
  }

  /** Runs the countdown until the response arrives. */
  #count<T>(
    response: PromiseLike<T>,
    countdown: Countdown,
    resolve: (value: T) => void,
    reject: (error: unknown) => void,
  ) {
    response.then(
      (value) => {
        this.#timer.stop(countdown)
        resolve(value)
      },
      (error: unknown) => {
        this.#timer.stop(countdown)
        reject(error)
      },
    )
    this.#timer.start(countdown)
  }
}
