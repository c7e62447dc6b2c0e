// Receives the invalidation messages of all processes, and drops the affected copies of entries from this process's
// memory. Messages can be lost, so the store numbers them. The process regularly asks the store for the number of the
// last message. When all messages up to that number have arrived, the process may use its copies for `TRUST_MS`. That
// period is counted from the moment when the process asked.
import { type CacheBackend, isSameCounter } from '../backend/contract.js'
import { STATUS_REFRESH_MS, STATUS_TRUST_MS } from '../time.js'
import type { LocalCopyIndex } from './local-copy-index.js'

/**
 * A check can find that messages are missing. If that happens this many times and no message arrives in between, the
 * subscription is probably broken. The subscriber then unsubscribes, and the next read subscribes again.
 */
const SILENT_GAPS_MAX = 3

/** The number of the last message, and when the store was asked for it. */
interface LastMessage {
  readonly sequence: number
  readonly askedMs: number
}

export class InvalidationSubscriber {
  /** Until when copies may be used. */
  trustedUntilMs = Number.NEGATIVE_INFINITY
  /** The copies reflect all messages up to this number. */
  receivedSequence = Number.NEGATIVE_INFINITY
  readonly #store: CacheBackend
  readonly #copies: LocalCopyIndex
  /**
   * The store has reported this message number, and the subscriber is waiting for the message. Messages use a separate
   * connection, so the message can arrive after the report.
   */
  #awaited: LastMessage | undefined
  #unsubscribe: (() => void) | undefined
  #silentGaps = 0
  #closed = false

  constructor(store: CacheBackend, copies: LocalCopyIndex) {
    this.#store = store
    this.#copies = copies
  }

  ensureSubscribed(): void {
    if (!this.#closed) this.#unsubscribe ??= this.#store.subscribe((sequence, names) => this.#receive(sequence, names))
  }

  close(): void {
    this.#closed = true
    this.#stopListening()
    this.#copies.invalidateAll()
  }

  /** Checks the store's last message number. `receivedBefore` is the value of `received` when the request was sent. */
  checkForLostMessages(answer: LastMessage, receivedBefore: number): void {
    const storeLostData = answer.sequence < receivedBefore || !isSameCounter(answer.sequence, this.receivedSequence)
    const isOverdue = this.#awaited !== undefined && answer.askedMs - this.#awaited.askedMs >= STATUS_REFRESH_MS / 2
    if (storeLostData || isOverdue) {
      this.#copies.invalidateAll()
      this.receivedSequence = answer.sequence
      this.#awaited = undefined
      if (++this.#silentGaps >= SILENT_GAPS_MAX) this.#stopListening() // the next read subscribes again
    }
    this.#awaited ??= answer
    this.#extendTrust()
  }

  #receive(sequence: number, names: readonly string[]): void {
    this.#silentGaps = 0
    for (const name of names) this.#copies.invalidate(name)
    if (sequence <= this.receivedSequence || !isSameCounter(sequence, this.receivedSequence)) return
    if (sequence > this.receivedSequence + 1) this.#copies.invalidateAll()
    this.receivedSequence = sequence
    this.#extendTrust()
  }

  #extendTrust(): void {
    if (this.#awaited === undefined || this.#awaited.sequence > this.receivedSequence) return
    this.trustedUntilMs = Math.max(this.trustedUntilMs, this.#awaited.askedMs + STATUS_TRUST_MS)
    this.#awaited = undefined
  }

  #stopListening(): void {
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
    this.#silentGaps = 0
  }
}
