// Sending each operation as its own statement costs a round trip and a commit each time. `Batcher` lets concurrent
// operations of one kind, such as acquires, share a statement.
//
// Each running statement occupies a slot. If a slot is free, `FlushScheduler` decides when queued operations are sent.
// Otherwise they collect until a statement finishes or becomes slow.
import { type Clock, systemClock } from '../../core/clock.js'
import { StoreError } from '../../core/errors.js'
import { FlushScheduler } from '../../core/flush-scheduler.js'
import type { CallOptions } from '../../protocol/contract.js'
import { explicitSignalOf, extraConnectMs, statementTimeoutMs } from './call-options.js'

const BATCH_MAX = 500

const SLOW_AFTER_MS = 50
const SLOW_STATEMENTS_MAX = 4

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
  /** The number of slots: how many statements may run at the same time. Default 1. */
  readonly statements?: number
  /** How many slow statements may run in addition to `statements`. Default 4. */
  readonly slowStatements?: number
  readonly batchMax?: number
  readonly clock?: Clock
  /** Pass one scheduler to all batchers of a store, so that any running statement makes them collect operations. */
  readonly flushScheduler?: FlushScheduler
}

interface PendingOperation<Op, Answer> {
  readonly op: Op
  readonly deadlineMonoMs: number
  readonly call: CallOptions | undefined
  parse(answer: Answer): unknown
  resolve(value: unknown): void
  reject(error: unknown): void
}

interface RunningStatement {
  readonly sentMonoMs: number
  holdsSlot: boolean
}

export class Batcher<Op, Answer> {
  readonly #options: BatcherOptions<Op, Answer>
  readonly #clock: Clock
  readonly #flushScheduler: FlushScheduler
  #pending: PendingOperation<Op, Answer>[] = []
  readonly #runningStatements = new Set<RunningStatement>()
  #freeSlots: number
  #isSlowCheckScheduled = false

  constructor(options: BatcherOptions<Op, Answer>) {
    this.#options = options
    this.#clock = options.clock ?? systemClock
    this.#flushScheduler = options.flushScheduler ?? new FlushScheduler(this.#clock)
    this.#freeSlots = options.statements ?? 1
  }

  /**
   * Passing `parse` needs one promise fewer than calling `then` on the result. If the call times out or is aborted
   * before it is sent, rejects with a StoreError of outcome `none`.
   */
  run(op: Op, call?: CallOptions): Promise<Answer>
  run<Value>(op: Op, call: CallOptions | undefined, parse: (answer: Answer) => Value | Promise<Value>): Promise<Value>
  run(op: Op, call?: CallOptions, parse: (answer: Answer) => unknown = identity): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const timeoutMs = statementTimeoutMs(call)
      const deadlineMonoMs = timeoutMs === undefined ? Infinity : this.#clock.monoMs() + timeoutMs
      this.#pending.push({ op, deadlineMonoMs, call, parse, resolve, reject })
      this.#scheduleFlush()
    })
  }

  #scheduleFlush(): void {
    if (this.#freeSlots > 0) this.#flushScheduler.scheduleFlush(this.#flush)
    else this.#scheduleSlowCheck()
  }

  readonly #flush = (): void => {
    while (this.#pending.length > 0 && this.#freeSlots > 0) {
      const batch = this.#takeBatch()
      if (batch.length > 0) this.#sendInSlot(batch)
    }
    if (this.#pending.length > 0) this.#scheduleSlowCheck()
  }

  #takeBatch(): PendingOperation<Op, Answer>[] {
    const pending = this.#pending
    const nowMonoMs = this.#clock.monoMs()
    const [first] = pending
    if (pending.length === 1 && first !== undefined) {
      this.#pending = []
      return this.#rejectIfTimedOutOrAborted(first, nowMonoMs) ? [] : pending
    }

    const batch: PendingOperation<Op, Answer>[] = []
    const postponed: PendingOperation<Op, Answer>[] = []
    const seenKeys = new Set<string>()
    const { keyOf, groupOf, batchMax = BATCH_MAX } = this.#options
    for (const entry of pending) {
      const wasRejected = this.#rejectIfTimedOutOrAborted(entry, nowMonoMs)
      if (wasRejected) continue

      const key = keyOf(entry.op)
      const firstInBatch = batch[0] ?? entry
      const isOtherGroup = groupOf?.(entry.op) !== groupOf?.(firstInBatch.op)
      if (batch.length === batchMax || seenKeys.has(key) || isOtherGroup) postponed.push(entry)
      else batch.push(entry)
      // A postponed operation marks its key too, so that later operations on that key cannot overtake it.
      seenKeys.add(key)
    }

    this.#pending = postponed
    return batch
  }

  #rejectIfTimedOutOrAborted(
    { deadlineMonoMs, call, reject }: PendingOperation<Op, Answer>,
    nowMonoMs: number,
  ): boolean {
    if (deadlineMonoMs > nowMonoMs && explicitSignalOf(call)?.aborted !== true) return false
    reject(
      new StoreError(
        'not sent: the call timed out or was aborted while queued behind other calls; check whether the store is slow',
        { outcome: 'none' },
      ),
    )
    return true
  }

  #sendInSlot(batch: readonly PendingOperation<Op, Answer>[]): void {
    const statement: RunningStatement = { sentMonoMs: this.#clock.monoMs(), holdsSlot: true }
    this.#runningStatements.add(statement)
    this.#freeSlots--
    this.#flushScheduler.onCommandSent()

    this.#sendAndSettle(batch, statement.sentMonoMs, () => {
      this.#runningStatements.delete(statement)
      if (statement.holdsSlot) this.#freeSlots++
      if (this.#pending.length > 0) this.#scheduleFlush()
      this.#flushScheduler.onCommandEnded()
    })
  }

  /** Uses callbacks, because an async function would allocate more for each statement. */
  #sendAndSettle(batch: readonly PendingOperation<Op, Answer>[], nowMonoMs: number, onSettled: () => void): void {
    const onFailure = (error: unknown) => {
      const mayBePerKey = error instanceof StoreError && error.outcome === 'none' && this.#options.isPerKeyError(error)
      if (batch.length > 1 && mayBePerKey) {
        const half = Math.ceil(batch.length / 2)
        this.#sendAndSettle(batch.slice(0, half), this.#clock.monoMs(), () =>
          this.#sendAndSettle(batch.slice(half), this.#clock.monoMs(), onSettled),
        )
        return
      }
      for (const { reject } of batch) reject(error)
      onSettled()
    }

    let latestDeadlineMonoMs = 0
    let spareMs = 0
    for (const { deadlineMonoMs, call } of batch) {
      latestDeadlineMonoMs = Math.max(latestDeadlineMonoMs, deadlineMonoMs)
      spareMs = Math.max(spareMs, extraConnectMs(call))
    }
    const ops = batch.map(({ op }) => op)
    const timeoutMs = latestDeadlineMonoMs === Infinity ? undefined : latestDeadlineMonoMs - nowMonoMs

    try {
      this.#options.send(ops, timeoutMs, spareMs).then((answers) => {
        for (let i = 0; i < batch.length; i++) settle(batch[i] as PendingOperation<Op, Answer>, answers[i] as Answer)
        onSettled()
      }, onFailure)
    } catch (error) {
      onFailure(error)
    }
  }

  #scheduleSlowCheck(): void {
    if (this.#isSlowCheckScheduled) return
    this.#isSlowCheckScheduled = true

    const timer = this.#clock.setTimer(SLOW_AFTER_MS, () => {
      this.#isSlowCheckScheduled = false
      if (this.#pending.length === 0) return

      this.#freeSlotsOfSlowStatements()
      this.#scheduleFlush()
    })
    timer.keepAlive(false)
  }

  #freeSlotsOfSlowStatements(): void {
    const nowMonoMs = this.#clock.monoMs()
    const slowMax = this.#options.slowStatements ?? SLOW_STATEMENTS_MAX
    for (const statement of this.#runningStatements) {
      const hasBecomeSlow = statement.holdsSlot && nowMonoMs - statement.sentMonoMs >= SLOW_AFTER_MS
      if (hasBecomeSlow && this.#countStatementsWithoutSlot() < slowMax) {
        statement.holdsSlot = false
        this.#freeSlots++
      }
    }
  }

  #countStatementsWithoutSlot(): number {
    return [...this.#runningStatements].filter(({ holdsSlot }) => !holdsSlot).length
  }
}

/**
 * A `keyOf` for renewals and releases. It includes the claim, which identifies one lease, so that the holders of a key
 * with several holders can share a statement.
 */
export const keyAndClaim = ({ key, claim }: { readonly key: string; readonly claim: string }): string => claim + key

const identity = (answer: unknown) => answer

function settle<Answer>({ parse, resolve, reject }: PendingOperation<unknown, Answer>, answer: Answer): void {
  try {
    resolve(parse(answer))
  } catch (error) {
    reject(error)
  }
}
