// Follows an async iterable of change messages. The follower requests the next message only after the store has applied
// the invalidations of the current message. So when a generator resumes after a `yield`, it can safely acknowledge the
// message that it yielded.
//
// An iterable cannot replay old messages, so invalidations that the store loses cannot be sent again. To detect a loss,
// the follower keeps a counter in the store and increments it with each batch of invalidations. If the stored counter
// is lower than the value that the follower last wrote, the follower clears the cache.

import { sleep } from '../../core/sleep.js'
import { NAMES_PER_CALL_MAX } from '../backend/batches.js'
import { BackgroundLoop } from '../background-loop.js'
import type { CacheContext } from '../context.js'
import type { InvalidationRequest } from '../write/invalidator.js'
import { parseChangeMessage } from './change-messages.js'
import { CLEAR_WHOLE_CACHE, checkpointName, type HandlerRunner } from './handler-runner.js'
import { reportChangesLost } from './warnings.js'

const RETRY_MS = 200
/**
 * A database writes a commit to its log before queries can see the commit. A change message can therefore arrive so
 * early that a load after the invalidation still reads and caches the old row. To remove that row, the follower sends
 * each invalidation a second time, after at least this delay. That is also the repeat which a `clear` needs (see
 * backend/batches.ts), so the delay must be at least `CLEAR_MS`.
 */
const REPEAT_MS = 1_000

export class StreamFollower {
  readonly #context: CacheContext
  readonly #messages: AsyncIterator<unknown>
  readonly #handlers: HandlerRunner
  readonly #name: string
  readonly #loop: BackgroundLoop
  #count = ''
  #recent: InvalidationRequest[][] = []
  #toRepeat: InvalidationRequest[][] = []
  #queue: Promise<unknown> = Promise.resolve()
  #waitingSinceMs: number | undefined

  constructor(context: CacheContext, messages: AsyncIterable<unknown>, handlers: HandlerRunner) {
    this.#context = context
    this.#messages = messages[Symbol.asyncIterator]()
    this.#handlers = handlers
    this.#name = checkpointName([context.random.claim()])
    this.#loop = new BackgroundLoop(context.time, () =>
      this.#enqueue(() => this.#checkAndRepeat()).then(() => REPEAT_MS),
    )
  }

  get lagMs(): number {
    return this.#waitingSinceMs === undefined ? 0 : this.#context.time.now() - this.#waitingSinceMs
  }

  run(): Promise<void> {
    return this.#read().catch((cause: unknown) => {
      // After `close`, the application closes its client, which fails the read that is still waiting.
      if (this.#loop.isStopped) return
      this.#waitingSinceMs ??= this.#context.time.now()
      throw cause
    })
  }

  async #read(): Promise<void> {
    const { time } = this.#context
    this.#loop.startAfter(REPEAT_MS)
    for (let count = 1; !this.#loop.isStopped; count++) {
      // If the iterable always has a message ready, this loop could block the event loop. Pause to let timers run.
      if (count % NAMES_PER_CALL_MAX === 0) await sleep(time.clock, 0)
      if (this.#loop.isStopped) return
      const { done, value } = await this.#messages.next()
      if (done || this.#loop.isStopped) return
      this.#waitingSinceMs = time.now()
      const changes = await this.#handlers.collectInvalidations(() => parseChangeMessage(value))
      while (!this.#loop.isStopped && !(await this.#enqueue(() => this.#send(changes))))
        await sleep(time.clock, RETRY_MS)
      if (changes.length > 0) this.#recent.push(changes)
      this.#waitingSinceMs = undefined
    }
  }

  async close(): Promise<void> {
    await this.#loop.stop()
    await this.#enqueue(() => this.#send([...this.#toRepeat, ...this.#recent].flat()))
    // Not awaited: a generator that is waiting for a message returns only when the message arrives.
    Promise.resolve(this.#messages.return?.()).catch(() => {})
  }

  async #checkAndRepeat(): Promise<void> {
    const { connection, events } = this.#context
    const stored = (await connection.read([this.#name])).get(this.#name) ?? ''
    const hasLostData = Number(stored) < Number(this.#count)
    await this.#advance(hasLostData ? [CLEAR_WHOLE_CACHE] : [], stored)
    if (hasLostData)
      reportChangesLost(
        events,
        this.#handlers.tables,
        new Error('the store has lost recent writes, probably in a restart or a failover'),
      )
    await this.#send(this.#toRepeat.flat())
    this.#toRepeat = this.#recent
    this.#recent = []
  }

  async #send(changes: readonly InvalidationRequest[]): Promise<void> {
    for (const part of this.#context.invalidator.splitIntoStoreCalls(changes)) await this.#advance(part, this.#count)
    if (!this.#loop.isStopped) this.#context.invalidator.reloadInBackground(changes)
  }

  async #advance(changes: readonly InvalidationRequest[], from: string): Promise<void> {
    const to = String(Number(this.#count) + 1)
    await this.#context.invalidator.sendWithCheckpoint(changes, { name: this.#name, from, to })
    this.#count = to
  }

  /** Runs `work` after all earlier work. Returns false if the store failed, which the event `store-down` reports. */
  #enqueue(work: () => Promise<void>): Promise<boolean> {
    const turn = this.#queue.then(work).then(
      () => true,
      () => false,
    )
    this.#queue = turn
    return turn
  }
}
