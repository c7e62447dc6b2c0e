// Runs one operation on one key: reads the record, applies the protocol, and writes the result. If another client has
// written since the read, the write fails and the operation starts again.
//
// When the outcome of a write is unknown, the operation reads the record again. The write may still be on its way to
// the server. It cannot overwrite a newer record, because its version check would fail.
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

/** How often an operation is tried while other clients write the same key. */
const TRIES = 12
/** The number of tries without a pause between them. */
const IMMEDIATE_TRIES = 4
const BACKOFF: Backoff = { minMs: 20, maxMs: 50, jitter: 1 }
/** A timer may fire early, so a call with this little time left counts as timed out. */
const OVER_MS = 5

/** The parts that all updates of a store share. */
export interface UpdateContext<Read extends RecordSnapshot> {
  readonly records: VersionedBackend<Read>
  readonly observer: KeyObserver<Read>
  readonly clock: Clock
  readonly random: Random
}

export interface KeyOperation<Answer> {
  /** Set if later tries rely on what the first try has read, which must then be current. */
  readonly skipsCache?: boolean
  /** Applies the protocol, once in each try. If it returns the same state object, nothing is written. */
  decide(state: KeyState, nowMs: number): KeyTransition<Answer>
  /** The purpose of the write. Default `other`. */
  classifyWrite?(answer: Answer, before: KeyState, after: KeyState): WriteKind
  /** Builds the answer if the backend returns NotYet. */
  onGrantDelay?(leftMs: number, state: KeyState): Answer
}

/** The result of an operation. */
export interface UpdateResult<Answer> {
  readonly is: 'done'
  readonly answer: Answer
  /** The token of the record after the operation. */
  readonly token: number
  /** The record, if the operation has left it unchanged. */
  readonly unchangedSnapshot?: RecordSnapshot | null
}

/** Why a try has to be repeated with a fresh record. */
type Retry =
  /** The answer is based on a cached record, which may be stale. Without a write, no version check would reveal that. */
  | { readonly is: 'unconfirmed' }
  /** Another client has written since the read. */
  | { readonly is: 'conflict' }
  /** The write may have been applied. The next read shows whether it was. */
  | { readonly is: 'unknown'; readonly error: StoreError }

export class OptimisticUpdate<Read extends RecordSnapshot, Answer> {
  readonly #context: UpdateContext<Read>
  readonly #key: string
  readonly #call: CallOptions | undefined
  readonly #operation: KeyOperation<Answer>
  readonly #timeoutAtMs: number
  /** The time until which the caller accepts a late answer. */
  readonly #giveUpAtMs: number
  /** The error of an earlier write of this call whose outcome is unknown. */
  #unknownWrite: StoreError | undefined

  constructor(
    context: UpdateContext<Read>,
    key: string,
    call: CallOptions | undefined,
    operation: KeyOperation<Answer>,
  ) {
    this.#context = context
    this.#key = key
    this.#call = call
    this.#operation = operation
    this.#timeoutAtMs = context.clock.monoMs() + (call?.timeoutMs ?? Number.POSITIVE_INFINITY)
    this.#giveUpAtMs = this.#timeoutAtMs + (call?.lateMs ?? 0)
  }

  async run(): Promise<UpdateResult<Answer>> {
    const { observer, clock, random } = this.#context
    for (let tries = 1; ; tries++) {
      const usesCache = tries === 1 && !this.#operation.skipsCache
      const result = await this.#try(usesCache ? observer.getCached(this.#key) : undefined)
      if (result.is === 'done') return result
      observer.invalidate(this.#key)
      const isLast = tries >= TRIES || this.#giveUpAtMs - clock.monoMs() <= OVER_MS
      if (result.is === 'unknown') {
        if (isLast) throw result.error
        this.#unknownWrite = result.error
      } else if (result.is === 'conflict') {
        if (isLast) this.#fail(conflictError(this.#key, tries))
        if (tries >= IMMEDIATE_TRIES) await sleep(clock, backoffMs(tries - IMMEDIATE_TRIES + 1, BACKOFF, random.unit()))
      }
    }
  }

  /** Reads the record unless it is cached, decides, and writes. */
  async #try(cached: Read | null | undefined): Promise<UpdateResult<Answer> | Retry> {
    const { records, observer } = this.#context
    const key = this.#key
    const isCached = cached !== undefined
    const read = isCached ? cached : observer.remember(key, await this.#read())
    const before = observer.observe(key, read)
    const now = observer.now()
    const { state, answer } = this.#operation.decide(before, now.monoMs)
    if (state === before)
      return isCached ? { is: 'unconfirmed' } : { is: 'done', answer, token: state.token, unchangedSnapshot: read }

    // An aborted call must not write. For example, the read above is slow, so the client repeats its request and
    // aborts this call. The holder then finishes early, and shortens its lease to end with `minHoldMs`. A late write
    // from this call could extend the lease again.
    if (!isCached && this.#call?.signal?.aborted === true)
      this.#fail(new StoreError(`"${key}" was not written: the call was aborted`, { outcome: 'none' }))

    const kind = this.#operation.classifyWrite?.(answer, before, state) ?? 'other'
    const next = toStoredRecord(state, read?.record, kind, now)
    let written: Read | GrantDelay<Read> | undefined
    try {
      written = await records.write(key, next, read, kind, this.#remaining())
    } catch (error) {
      if (error instanceof StoreError && error.outcome !== 'none') return { is: 'unknown', error }
      observer.invalidate(key)
      this.#fail(error)
    }
    if (written === undefined) return { is: 'conflict' }
    if (written instanceof GrantDelay) return this.#tooEarly(written)
    observer.observe(key, observer.remember(key, written))
    return { is: 'done', answer, token: written.record.token }
  }

  #read(): Promise<Read | null> {
    return this.#context.records.read(this.#key, this.#remaining()).catch((error: unknown) => this.#fail(error))
  }

  #tooEarly({ snapshot: read, remainingMs: leftMs }: GrantDelay<Read>): UpdateResult<Answer> {
    const { observer } = this.#context
    const state = observer.observe(this.#key, observer.remember(this.#key, read))
    if (this.#operation.onGrantDelay === undefined)
      throw new StoreError(`"${this.#key}" cannot be written yet: try again in a second`, { outcome: 'none' })
    return { is: 'done', answer: this.#operation.onGrantDelay(leftMs, state), token: state.token }
  }

  /** The options for the next request to the backend. The request gets only the time that the call has left. */
  #remaining(): CallOptions | undefined {
    if (this.#call?.timeoutMs === undefined) return this.#call
    const nowMs = this.#context.clock.monoMs()
    const timeoutMs = Math.max(1, this.#timeoutAtMs - nowMs)
    return { timeoutMs, lateMs: Math.max(0, this.#giveUpAtMs - nowMs - timeoutMs) }
  }

  /** Fails the call. After a write with an unknown outcome, the outcome of the whole call is unknown. */
  #fail(error: unknown): never {
    if (this.#unknownWrite === undefined || (error instanceof StoreError && error.outcome === 'unknown')) throw error
    throw new StoreError(messageOf(this.#unknownWrite), { outcome: 'unknown', cause: error })
  }
}

const conflictError = (key: string, tries: number): StoreError =>
  new StoreError(`"${key}" was changed concurrently by other clients ${tries} times: try again later`, {
    outcome: 'none',
  })
