// Runs one lease operation on one key with optimistic concurrency control: it reads the record, decides on the new
// state, and writes it with compare-and-set. If another client has written since the read, it starts again.
//
// A write with an unknown outcome also leads to another attempt. That write may still be on its way to the server, but
// it cannot overwrite a newer record, because its version check would fail.
import { type Backoff, backoffMs } from '../../../core/backoff.js'
import { messageOf } from '../../../core/causes.js'
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { Random } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import type { CallOptions } from '../../../protocol/contract.js'
import type { KeyState, KeyTransition } from '../../../protocol/protocol.js'
import { GrantDelay, type RecordSnapshot, type VersionedBackend, type WriteKind } from './backend.js'
import type { KeyObserver } from './observer.js'
import { toStoredRecord } from './state.js'

const ATTEMPTS_MAX = 12
const ATTEMPTS_WITHOUT_BACKOFF = 4
const BACKOFF: Backoff = { minMs: 20, maxMs: 50, jitter: 1 }
/** A timer may fire early, so a call with this little time left counts as timed out. */
const TIMER_SLACK_MS = 5

export interface UpdateContext<Snapshot extends RecordSnapshot> {
  readonly backend: VersionedBackend<Snapshot>
  readonly observer: KeyObserver<Snapshot>
  readonly clock: Clock
  readonly random: Random
}

export interface KeyOperation<Answer> {
  /** Set if later attempts rely on what the first one has read, which must then be current. */
  readonly skipsCache?: boolean
  /** Called once in each attempt. If it returns the same state object, nothing is written. */
  decide(state: KeyState, nowMs: number): KeyTransition<Answer>
  /** The purpose of the write. Default `other`. */
  classifyWrite?(answer: Answer, before: KeyState, after: KeyState): WriteKind
  /** Builds the answer if the backend cannot grant the key yet, because its record is too new. */
  onGrantDelay?(remainingMs: number, state: KeyState): Answer
}

export interface UpdateResult<Answer> {
  readonly is: 'done'
  readonly answer: Answer
  readonly token: number
  readonly unchangedSnapshot?: RecordSnapshot | null
}

/** Why an attempt has to be repeated with a fresh record. */
type RetryReason =
  /** The answer comes from a cached record, which may be stale. Without a write, no version check would reveal that. */
  | { readonly is: 'unconfirmed' }
  | { readonly is: 'conflict' }
  /** The write may have been applied. The next read shows whether it was. */
  | { readonly is: 'unknown'; readonly error: StoreError }

export class OptimisticUpdate<Snapshot extends RecordSnapshot, Answer> {
  readonly #context: UpdateContext<Snapshot>
  readonly #key: string
  readonly #call: CallOptions | undefined
  readonly #operation: KeyOperation<Answer>
  readonly #timeoutAtMonoMs: number
  /** The caller still accepts a late answer after the timeout, until this time. */
  readonly #deadlineMonoMs: number
  #unknownWriteError: StoreError | undefined

  constructor(
    context: UpdateContext<Snapshot>,
    key: string,
    call: CallOptions | undefined,
    operation: KeyOperation<Answer>,
  ) {
    this.#context = context
    this.#key = key
    this.#call = call
    this.#operation = operation
    this.#timeoutAtMonoMs = context.clock.monoMs() + (call?.timeoutMs ?? Number.POSITIVE_INFINITY)
    this.#deadlineMonoMs = this.#timeoutAtMonoMs + (call?.lateMs ?? 0)
  }

  async run(): Promise<UpdateResult<Answer>> {
    const { observer, clock, random } = this.#context
    for (let attempt = 1; ; attempt++) {
      const usesCache = attempt === 1 && !this.#operation.skipsCache
      const result = await this.#runAttempt(usesCache ? observer.getCached(this.#key) : undefined)
      if (result.is === 'done') return result

      observer.invalidate(this.#key)
      const isLastAttempt = attempt >= ATTEMPTS_MAX || this.#deadlineMonoMs - clock.monoMs() <= TIMER_SLACK_MS
      // `unconfirmed` can occur only in the first attempt, and is always retried at once.
      if (result.is === 'unknown') {
        if (isLastAttempt) throw result.error
        this.#unknownWriteError = result.error
      } else if (result.is === 'conflict') {
        if (isLastAttempt) this.#throwCallError(conflictError(this.#key, attempt))
        if (attempt >= ATTEMPTS_WITHOUT_BACKOFF)
          await sleep(clock, backoffMs(attempt - ATTEMPTS_WITHOUT_BACKOFF + 1, BACKOFF, random.unit()))
      }
    }
  }

  /** `cached` is undefined if the record has to be read, and null if the key had no record. */
  async #runAttempt(cached: Snapshot | null | undefined): Promise<UpdateResult<Answer> | RetryReason> {
    const { backend, observer } = this.#context
    const key = this.#key
    const isCached = cached !== undefined
    const snapshot = isCached ? cached : observer.remember(key, await this.#readSnapshot())

    const before = observer.observe(key, snapshot)
    const now = observer.now()
    const { state, answer } = this.#operation.decide(before, now.monoMs)
    if (state === before)
      return isCached ? { is: 'unconfirmed' } : { is: 'done', answer, token: state.token, unchangedSnapshot: snapshot }

    // An aborted call must not write. For example, the read above is slow, so the client repeats its request and
    // aborts this call. The holder then finishes early, and shortens its lease to end with `minHoldMs`. A late write
    // from this call could extend the lease again.
    if (!isCached && this.#call?.signal?.aborted === true)
      this.#throwCallError(new StoreError(`"${key}" was not written: the call was aborted`, { outcome: 'none' }))

    const kind = this.#operation.classifyWrite?.(answer, before, state) ?? 'other'
    const nextRecord = toStoredRecord(state, snapshot?.record, kind, now)
    let written: Snapshot | GrantDelay<Snapshot> | undefined
    try {
      written = await backend.write(key, nextRecord, snapshot, kind, this.#remainingCallOptions())
    } catch (error) {
      if (error instanceof StoreError && error.outcome !== 'none') return { is: 'unknown', error }
      observer.invalidate(key)
      this.#throwCallError(error)
    }

    if (written === undefined) return { is: 'conflict' }
    if (written instanceof GrantDelay) return this.#handleGrantDelay(written)
    observer.observe(key, observer.remember(key, written)) // a grant or renewal starts the countdown of its TTL
    return { is: 'done', answer, token: written.record.token }
  }

  #readSnapshot(): Promise<Snapshot | null> {
    return this.#context.backend
      .read(this.#key, this.#remainingCallOptions())
      .catch((error: unknown) => this.#throwCallError(error))
  }

  #handleGrantDelay({ snapshot, remainingMs }: GrantDelay<Snapshot>): UpdateResult<Answer> {
    const { observer } = this.#context
    const state = observer.observe(this.#key, observer.remember(this.#key, snapshot))
    if (this.#operation.onGrantDelay === undefined)
      throw new StoreError(`"${this.#key}" cannot be written yet: try again in a second`, { outcome: 'none' })
    return { is: 'done', answer: this.#operation.onGrantDelay(remainingMs, state), token: state.token }
  }

  #remainingCallOptions(): CallOptions | undefined {
    if (this.#call?.timeoutMs === undefined) return this.#call
    const nowMs = this.#context.clock.monoMs()
    const timeoutMs = Math.max(1, this.#timeoutAtMonoMs - nowMs)
    return { timeoutMs, lateMs: Math.max(0, this.#deadlineMonoMs - nowMs - timeoutMs) }
  }

  /** After a write with an unknown outcome, the outcome of the whole call is unknown. */
  #throwCallError(error: unknown): never {
    if (this.#unknownWriteError === undefined) throw error
    const isAlreadyUnknown = error instanceof StoreError && error.outcome === 'unknown'
    if (isAlreadyUnknown) throw error
    throw new StoreError(messageOf(this.#unknownWriteError), { outcome: 'unknown', cause: error })
  }
}

const conflictError = (key: string, attempts: number): StoreError =>
  new StoreError(`"${key}" was changed concurrently by other clients ${attempts} times: try again later`, {
    outcome: 'none',
  })
