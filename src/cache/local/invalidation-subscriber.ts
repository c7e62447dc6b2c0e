// A process keeps copies of cache entries in its memory, and must drop them when any process invalidates the entries.
// Invalidations arrive through Pub/Sub, which can lose messages, so the store gives each message a sequence number.
//
// 1. The process regularly asks the store for the latest sequence number (see read/epoch-tracker.ts).
// 2. Once all messages up to that number have arrived, the copies are trusted for `STATUS_TRUST_MS` from the request.
// 3. If a message was skipped or is overdue, it could have named any entry, so all copies are dropped.
import { type CacheBackend, isSameCounter } from '../backend/contract.js'
import { STATUS_REFRESH_MS, STATUS_TRUST_MS } from '../time.js'
import type { LocalCopyIndex } from './local-copy-index.js'

/** If this many checks find a loss, with no message arriving in between, the subscription is probably broken. */
const LOSSES_BEFORE_RESUBSCRIBE = 3
const MESSAGE_OVERDUE_MS = STATUS_REFRESH_MS / 2

interface SequenceReport {
  readonly sequence: number
  readonly requestedAtMs: number
}

export class InvalidationSubscriber {
  trustedUntilMs = Number.NEGATIVE_INFINITY
  /**
   * The copies reflect all messages up to this number. The initial -Infinity fails `isSameCounter`, so the first report
   * is handled like a loss, which adopts the store's number.
   */
  receivedSequence = Number.NEGATIVE_INFINITY
  readonly #store: CacheBackend
  readonly #copies: LocalCopyIndex
  /** A report whose message has not arrived yet. Messages use a separate connection, so a report can overtake them. */
  #pendingReport: SequenceReport | undefined
  #unsubscribe: (() => void) | undefined
  #lossesSinceLastMessage = 0
  #isClosed = false

  constructor(store: CacheBackend, copies: LocalCopyIndex) {
    this.#store = store
    this.#copies = copies
  }

  ensureSubscribed(): void {
    if (!this.#isClosed)
      this.#unsubscribe ??= this.#store.subscribe((sequence, names) => this.#onMessage(sequence, names))
  }

  close(): void {
    this.#isClosed = true
    this.#stopListening()
    this.#copies.invalidateAll()
  }

  /** `receivedAtRequest` is the value that `receivedSequence` had when the report was requested. */
  checkForLostMessages(report: SequenceReport, receivedAtRequest: number): void {
    // A store that has lost data either counts from an earlier number, or starts a new counter at a distant value.
    const storeLostData = report.sequence < receivedAtRequest || !isSameCounter(report.sequence, this.receivedSequence)
    const isOverdue =
      this.#pendingReport !== undefined &&
      report.requestedAtMs - this.#pendingReport.requestedAtMs >= MESSAGE_OVERDUE_MS
    if (storeLostData || isOverdue) {
      this.#copies.invalidateAll()
      this.receivedSequence = report.sequence
      this.#pendingReport = undefined
      if (++this.#lossesSinceLastMessage >= LOSSES_BEFORE_RESUBSCRIBE) this.#stopListening() // the next read subscribes again
    }

    this.#pendingReport ??= report
    this.#extendTrustIfCaughtUp()
  }

  #onMessage(sequence: number, names: readonly string[]): void {
    this.#lossesSinceLastMessage = 0
    for (const name of names) this.#copies.invalidate(name)

    if (sequence <= this.receivedSequence || !isSameCounter(sequence, this.receivedSequence)) return
    if (sequence > this.receivedSequence + 1) this.#copies.invalidateAll()
    this.receivedSequence = sequence
    this.#extendTrustIfCaughtUp()
  }

  #extendTrustIfCaughtUp(): void {
    if (this.#pendingReport === undefined || this.#pendingReport.sequence > this.receivedSequence) return
    this.trustedUntilMs = Math.max(this.trustedUntilMs, this.#pendingReport.requestedAtMs + STATUS_TRUST_MS)
    this.#pendingReport = undefined
  }

  #stopListening(): void {
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
    this.#lossesSinceLastMessage = 0
  }
}
