// Times out calls to the cache's store, without mistaking a blocked event loop for an outage. One repeating timer
// serves all calls, and time is measured in its ticks: however long the event loop is blocked, only one tick passes.
// When the oldest pending call times out, all pending calls fail with it.
import type { Clock, Timer } from '../../core/clock.js'
import { StoreError } from '../../core/errors.js'
import { Fifo, type FifoNode } from '../../core/fifo.js'

const TICKS_PER_TIMEOUT = 5
/**
 * In a burst, a call waits behind earlier calls. As long as the store keeps answering those calls, the timeout is
 * extended, up to this multiple of `timeoutMs`.
 */
const BURST_TIMEOUT_FACTOR = 4

interface PendingCall {
  readonly sentAtTick: number
  reject(error: unknown): void
}

export class CallTimeouts {
  /** The number of timeouts since the store last answered a call, with a value or with an error. */
  timeoutsInARow = 0
  readonly #clock: Clock
  readonly #timeoutMs: number
  readonly #timeoutMessage: string
  readonly #pendingCalls = new Fifo<PendingCall>()
  #timer: Timer | undefined
  #currentTick = 0
  #oldestCall: PendingCall | undefined
  #oldestSinceTick = 0

  constructor(clock: Clock, timeoutMs: number, advice: string | undefined, timeoutName = 'storeTimeoutMs') {
    this.#timeoutMessage = `the cache's store did not respond within ${timeoutMs} ms (${timeoutName})${advice ? `: ${advice}` : ''}`
    this.#clock = clock
    this.#timeoutMs = timeoutMs
  }

  watch<Reply>(reply: Promise<Reply>): Promise<Reply> {
    return new Promise((resolve, reject) => this.watchWithCallbacks(reply, resolve, reject))
  }

  /** Calls either `resolve` or `reject`, exactly once. */
  watchWithCallbacks<Reply>(
    reply: Promise<Reply>,
    resolve: (reply: Reply) => void,
    reject: (error: unknown) => void,
  ): void {
    const node = this.#pendingCalls.push({ sentAtTick: this.#currentTick, reject })
    reply.then(
      (value) => this.#markAnswered(node) && resolve(value),
      (error) => this.#markAnswered(node) && reject(error),
    )
    if (this.#timer === undefined) this.#tick()
  }

  /** Returns false if the call has already timed out. */
  #markAnswered(node: FifoNode<PendingCall>): boolean {
    if (!node.isQueued) return false
    this.timeoutsInARow = 0
    this.#pendingCalls.remove(node)
    return true
  }

  #tick(): void {
    this.#timer = undefined
    this.#currentTick++

    const [oldest] = this.#pendingCalls
    if (oldest !== this.#oldestCall) this.#oldestSinceTick = this.#currentTick
    this.#oldestCall = oldest
    if (oldest === undefined) return

    const isStuck = this.#currentTick - this.#oldestSinceTick >= TICKS_PER_TIMEOUT
    const hasExceededBurstTimeout = this.#currentTick - oldest.sentAtTick > TICKS_PER_TIMEOUT * BURST_TIMEOUT_FACTOR
    if (isStuck || hasExceededBurstTimeout) this.#failAll()
    else {
      this.#timer = this.#clock.setTimer(this.#timeoutMs / TICKS_PER_TIMEOUT, () => this.#tick())
      this.#timer.keepAlive(false) // the connection keeps the process alive while it waits for an answer
    }
  }

  #failAll(): void {
    this.timeoutsInARow++
    const error = new StoreError(this.#timeoutMessage, { outcome: 'unknown' })
    while (this.#pendingCalls.size > 0) this.#pendingCalls.shift()?.reject(error)
  }
}
