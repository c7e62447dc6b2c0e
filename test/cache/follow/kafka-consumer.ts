// Stands in for a KafkaJS 2.2 consumer of one partition, with the default options. It follows that package's
// src/consumer/runner.js, except that the test decides when the consumer joins, fetches and crashes.
import { EventEmitter } from 'node:events'

interface KafkaMessage {
  /** Null for a tombstone. */
  readonly value: Buffer | null
}

type EachBatch = (payload: { batch: { messages: KafkaMessage[] } }) => Promise<void>

export class KafkaConsumer {
  readonly events = { CRASH: 'consumer.crash', FETCH: 'consumer.fetch', GROUP_JOIN: 'consumer.group_join' }
  committedOffset: number | undefined
  readonly #messages: KafkaMessage[] = []
  readonly #emitter = new EventEmitter()
  #fromBeginning = false
  #nextOffset: number | undefined
  #eachBatch: EachBatch | undefined
  #currentBatch: Promise<void> | undefined
  #resolveRun: () => void = () => {}

  async connect(): Promise<void> {}

  async subscribe({ fromBeginning = false }: { fromBeginning?: boolean }): Promise<void> {
    this.#fromBeginning = fromBeginning
  }

  on(event: string, listener: (event: { payload: unknown }) => void): () => void {
    this.#emitter.on(event, listener)
    return () => this.#emitter.off(event, listener)
  }

  /** Resolves once the first attempt to join has succeeded or crashed. */
  run({ eachBatch }: { eachBatch: EachBatch }): Promise<void> {
    this.#eachBatch = eachBatch
    return new Promise((resolve) => {
      this.#resolveRun = resolve
    })
  }

  async disconnect(): Promise<void> {
    await this.#currentBatch
  }

  /** Appends a message to the partition. */
  produce(value: object | null): void {
    this.#messages.push({ value: value === null ? null : Buffer.from(JSON.stringify(value)) })
  }

  join(): void {
    this.#nextOffset = this.committedOffset
    this.#emitter.emit(this.events.GROUP_JOIN, { payload: {} })
    this.#resolveRun()
  }

  /** Passes the new messages to `eachBatch`, and commits their offsets when it returns. */
  fetch(): void {
    const end = this.#messages.length
    const messages = this.#messages.slice(this.#nextOffset ?? (this.#fromBeginning ? 0 : end))
    this.#nextOffset = end
    this.#emitter.emit(this.events.FETCH, { payload: {} })
    if (messages.length === 0) return

    this.#currentBatch = Promise.resolve(this.#eachBatch?.({ batch: { messages } })).then(() => {
      this.committedOffset = end
    })
  }

  crash(error: Error, { restart }: { restart: boolean }): void {
    this.#emitter.emit(this.events.CRASH, { payload: { error, restart } })
    this.#resolveRun()
  }
}
