// Applies the invalidation messages of all processes to the in-memory copies of this process. Messages can be lost, so
// they are numbered, and the process regularly asks the store for the last number. If no message is missing, the copies
// are trusted for `TRUST_MS`, counted from that request.
import { type Backend, isSameCounter } from '../backend/contract.js'
import { REFRESH_MS, TRUST_MS } from '../time.js'
import type { Copies } from './copies.js'

/** If this many checks find messages missing, and no message arrives in between, the subscription is replaced. */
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
  received = Number.NEGATIVE_INFINITY
  readonly #store: Backend
  readonly #copies: Copies
  /** A message number that the store has reported. The message itself may arrive later, over another connection. */
  #awaited: LastMessage | undefined
  #unsubscribe: (() => void) | undefined
  #silentGaps = 0
  #closed = false

  constructor(store: Backend, copies: Copies) {
    this.#store = store
    this.#copies = copies
  }

  listen(): void {
    if (!this.#closed) this.#unsubscribe ??= this.#store.subscribe((sequence, names) => this.#receive(sequence, names))
  }

  close(): void {
    this.#closed = true
    this.#stopListening()
    this.#copies.dropAll()
  }

  /** Checks the store's last message number. `receivedBefore` is the value of `received` when the request was sent. */
  compare(answer: LastMessage, receivedBefore: number): void {
    const storeLostData = answer.sequence < receivedBefore || !isSameCounter(answer.sequence, this.received)
    const isOverdue = this.#awaited !== undefined && answer.askedMs - this.#awaited.askedMs >= REFRESH_MS / 2
    if (storeLostData || isOverdue) {
      this.#copies.dropAll()
      this.received = answer.sequence
      this.#awaited = undefined
      if (++this.#silentGaps >= SILENT_GAPS_MAX) this.#stopListening() // the next read subscribes again
    }
    this.#awaited ??= answer
    this.#extendTrust()
  }

  #receive(sequence: number, names: readonly string[]): void {
    this.#silentGaps = 0
    for (const name of names) this.#copies.drop(name)
    if (sequence <= this.received || !isSameCounter(sequence, this.received)) return
    if (sequence > this.received + 1) this.#copies.dropAll()
    this.received = sequence
    this.#extendTrust()
  }

  #extendTrust(): void {
    if (this.#awaited === undefined || this.#awaited.sequence > this.received) return
    this.trustedUntilMs = Math.max(this.trustedUntilMs, this.#awaited.askedMs + TRUST_MS)
    this.#awaited = undefined
  }

  #stopListening(): void {
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
    this.#silentGaps = 0
  }
}
