// Batches the concurrent operations of a process. While a statement runs, further operations of the same kind are
// collected for the next statement. They then share one round trip and one commit. When no statement is running, an
// operation is sent in the same turn of the event loop.
import { type Clock, systemClock } from '../../core/clock.js'
import { StoreError } from '../../core/errors.js'
import type { CallOptions } from '../../protocol/contract.js'
import { explicitSignalOf, extraConnectMs, statementTimeoutMs } from './call-options.js'

const BATCH_MAX = 500

/** A statement that has run for this long counts as slow. The next statement may then start without waiting for it. */
const SLOW_MS = 50
const SLOW_STATEMENTS_MAX = 4
/** `END_OF_TURN.then(…)` queues a microtask. In Node, it takes less than half the time of `queueMicrotask`. */
const END_OF_TURN = Promise.resolve()

export interface BatcherOptions<Op, Answer> {
  /**
   * Sends one statement and returns an answer for each operation, in order. `timeoutMs` is the longest remaining
   * timeout of the callers, or undefined if a caller has none. `spareMs` is the longest extra time that a caller allows
   * for getting a connection.
   */
  send(ops: readonly Op[], timeoutMs: number | undefined, spareMs: number): Promise<readonly Answer[]>
  /**
   * Operations with the same key go into different statements, in the order of the calls. A key therefore occurs only
   * once in a statement, and the statement can lock its rows in the order of their keys.
   */
  keyOf(op: Op): string
  /** If given, only operations of the same group share a statement. */
  groupOf?(op: Op): string
  /**
   * Whether one bad operation may have made the whole statement fail with this error. If so, and the statement changed
   * nothing, the batcher resends each half of the batch separately. It keeps halving until the bad operation fails
   * alone.
   */
  isPerKeyError(error: StoreError): boolean
  /** How many statements may run at the same time. Default 1. */
  readonly statements?: number
  /** How many slow statements (see `SLOW_MS`) may run in addition to `statements`. Default 4. */
  readonly slowStatements?: number
  /** How many operations share a statement at most. Default 500. */
  readonly batchMax?: number
  /** Default: the system clock. */
  readonly clock?: Clock
}

interface Pending<Op, Answer> {
  readonly op: Op
  readonly giveUpMonoMs: number
  readonly call: CallOptions | undefined
  read(answer: Answer): unknown
  resolve(value: unknown): void
  reject(error: unknown): void
}

interface Running {
  readonly sentMonoMs: number
  /** Whether the statement counts towards the limit `statements`. A slow statement stops counting. */
  takesPlace: boolean
}

export class Batcher<Op, Answer> {
  readonly #options: BatcherOptions<Op, Answer>
  readonly #clock: Clock
  #pending: Pending<Op, Answer>[] = []
  readonly #running = new Set<Running>()
  #freePlaces: number
  #isFlushScheduled = false
  #isWatchingSlow = false

  constructor(options: BatcherOptions<Op, Answer>) {
    this.#options = options
    this.#clock = options.clock ?? systemClock
    this.#freePlaces = options.statements ?? 1
  }

  /**
   * Resolves to the operation's answer, converted by `read` if given. Passing `read` needs one promise fewer than
   * calling `then` on the result. If the statement fails, rejects with the statement's error. If the call times out or
   * is aborted before it is sent, rejects with a StoreError of outcome `none`.
   */
  run(op: Op, call?: CallOptions): Promise<Answer>
  run<Value>(op: Op, call: CallOptions | undefined, read: (answer: Answer) => Value | Promise<Value>): Promise<Value>
  run(op: Op, call?: CallOptions, read: (answer: Answer) => unknown = unchanged): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const timeoutMs = statementTimeoutMs(call)
      const giveUpMonoMs = timeoutMs === undefined ? Infinity : this.#clock.monoMs() + timeoutMs
      this.#pending.push({ op, giveUpMonoMs, call, read, resolve, reject })
      this.#scheduleFlush()
    })
  }

  #scheduleFlush(): void {
    if (this.#isFlushScheduled) return
    if (this.#freePlaces <= 0) this.#watchSlow()
    else {
      this.#isFlushScheduled = true
      void END_OF_TURN.then(this.#flush)
    }
  }

  readonly #flush = (): void => {
    this.#isFlushScheduled = false
    while (this.#pending.length > 0 && this.#freePlaces > 0) {
      const batch = this.#takeBatch()
      if (batch.length > 0) this.#start(batch)
    }
    if (this.#pending.length > 0) this.#watchSlow()
  }

  /** Removes the oldest pending operations, at most one for each key. */
  #takeBatch(): Pending<Op, Answer>[] {
    const pending = this.#pending
    const nowMonoMs = this.#clock.monoMs()
    const [first] = pending
    if (pending.length === 1 && first !== undefined) {
      this.#pending = []
      return this.#rejectIfGivenUp(first, nowMonoMs) ? [] : pending
    }
    const batch: Pending<Op, Answer>[] = []
    const left: Pending<Op, Answer>[] = []
    const keys = new Set<string>()
    const { keyOf, groupOf, batchMax = BATCH_MAX } = this.#options
    for (const one of pending) {
      if (this.#rejectIfGivenUp(one, nowMonoMs)) continue
      const key = keyOf(one.op)
      const isOtherGroup = groupOf?.(one.op) !== groupOf?.((batch[0] ?? one).op)
      if (batch.length === batchMax || keys.has(key) || isOtherGroup) left.push(one)
      else batch.push(one)
      keys.add(key)
    }
    this.#pending = left
    return batch
  }

  #rejectIfGivenUp({ giveUpMonoMs, call, reject }: Pending<Op, Answer>, nowMonoMs: number): boolean {
    if (giveUpMonoMs > nowMonoMs && explicitSignalOf(call)?.aborted !== true) return false
    reject(
      new StoreError(
        'not sent: the call timed out or was aborted while queued behind other calls; check whether the store is slow',
        { outcome: 'none' },
      ),
    )
    return true
  }

  #start(batch: readonly Pending<Op, Answer>[]): void {
    const running: Running = { sentMonoMs: this.#clock.monoMs(), takesPlace: true }
    this.#running.add(running)
    this.#freePlaces--
    this.#send(batch, running.sentMonoMs, () => {
      this.#running.delete(running)
      if (running.takesPlace) this.#freePlaces++
      if (this.#pending.length > 0) this.#scheduleFlush()
    })
  }

  /**
   * Calls `done` when all operations of the batch are settled. Uses callbacks, because an async function would allocate
   * more for each statement.
   */
  #send(batch: readonly Pending<Op, Answer>[], nowMonoMs: number, done: () => void): void {
    const failed = (error: unknown) => {
      const mayBePerKey = error instanceof StoreError && error.outcome === 'none' && this.#options.isPerKeyError(error)
      if (batch.length > 1 && mayBePerKey) {
        const half = Math.ceil(batch.length / 2)
        this.#send(batch.slice(0, half), this.#clock.monoMs(), () =>
          this.#send(batch.slice(half), this.#clock.monoMs(), done),
        )
        return
      }
      for (const { reject } of batch) reject(error)
      done()
    }
    let latestMonoMs = 0
    let spareMs = 0
    for (const { giveUpMonoMs, call } of batch) {
      latestMonoMs = Math.max(latestMonoMs, giveUpMonoMs)
      spareMs = Math.max(spareMs, extraConnectMs(call))
    }
    const ops = batch.map(({ op }) => op)
    const timeoutMs = latestMonoMs === Infinity ? undefined : latestMonoMs - nowMonoMs
    try {
      this.#options.send(ops, timeoutMs, spareMs).then((answers) => {
        for (let i = 0; i < batch.length; i++) settle(batch[i] as Pending<Op, Answer>, answers[i] as Answer)
        done()
      }, failed)
    } catch (error) {
      failed(error)
    }
  }

  /** Starts another statement for the pending operations if the running statement becomes slow. */
  #watchSlow(): void {
    if (this.#isWatchingSlow) return
    this.#isWatchingSlow = true
    const timer = this.#clock.setTimer(SLOW_MS, () => {
      this.#isWatchingSlow = false
      if (this.#pending.length === 0) return
      const nowMonoMs = this.#clock.monoMs()
      const slowMax = this.#options.slowStatements ?? SLOW_STATEMENTS_MAX
      for (const running of this.#running) {
        const isSlow = running.takesPlace && nowMonoMs - running.sentMonoMs >= SLOW_MS
        if (!isSlow || [...this.#running].filter(({ takesPlace }) => !takesPlace).length >= slowMax) continue
        running.takesPlace = false
        this.#freePlaces++
      }
      this.#scheduleFlush()
    })
    timer.keepAlive(false)
  }
}

/**
 * A `keyOf` for renewals and releases. A key can have several holders. If `keyOf` returned the key alone, each holder's
 * operation would need a separate statement. So this function adds the claim.
 */
export const keyAndClaim = ({ key, claim }: { readonly key: string; readonly claim: string }): string => claim + key

const unchanged = (answer: unknown) => answer

/** If `read` throws, only this operation is rejected, and the rest of the batch is unaffected. */
function settle<Answer>({ read, resolve, reject }: Pending<unknown, Answer>, answer: Answer): void {
  try {
    resolve(read(answer))
  } catch (error) {
    reject(error)
  }
}
