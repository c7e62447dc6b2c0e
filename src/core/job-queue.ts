// Runs background jobs in order, a limited number at a time, so that a store is not sent thousands of requests at once.
import { Fifo } from './fifo.js'

export class JobQueue {
  readonly #queue = new Fifo<() => Promise<void>>()
  #freeSlots: number

  constructor(concurrency: number) {
    this.#freeSlots = concurrency
  }

  /** The job must not reject. */
  add(job: () => Promise<void>): void {
    this.#queue.push(job)
    if (this.#freeSlots > 0) void this.#runWorker()
  }

  async #runWorker(): Promise<void> {
    this.#freeSlots--
    for (let job = this.#queue.shift(); job !== undefined; job = this.#queue.shift()) await job()
    this.#freeSlots++
  }
}
