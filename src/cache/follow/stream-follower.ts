// Invalidates cache entries from an async iterable of database change messages. The follower requests the next message
// only after the store has applied the current one's invalidations. So when a generator resumes after a `yield`, it can
// safely acknowledge the message that it yielded.
//
// An iterable cannot replay old messages, so invalidations that the store loses cannot be sent again. To detect a loss,
// the follower keeps a counter in the store and increments it with each batch of invalidations. If the stored counter
// is lower than the value that the follower last wrote, the follower clears the cache.

import { sleep } from '../../core/sleep.js'
import { BackgroundLoop } from '../background-loop.js'
import type { CacheContext } from '../context.js'
import type { InvalidationRequest } from '../write/invalidator.js'
import { parseChangeMessage } from './change-messages.js'
import { CLEAR_WHOLE_CACHE, checkpointName, type HandlerRunner } from './handler-runner.js'
import { reportChangesLost } from './warnings.js'

const RETRY_DELAY_MS = 200
const MESSAGES_BETWEEN_PAUSES = 1_000
/**
 * A database writes a commit to its log before queries can see the commit. A change message can therefore arrive so
 * early that a load after the invalidation still reads and caches the old row. To remove that row, the follower sends
 * each invalidation a second time, after at least this delay. That is also the repeat which a `clear` needs (see
 * backend/batches.ts), so the delay must be at least `CLEAR_PROPAGATION_MS`.
 */
const REPEAT_DELAY_MS = 1_000

export class StreamFollower {
  readonly #context: CacheContext
  readonly #messages: AsyncIterator<unknown>
  readonly #handlers: HandlerRunner
  readonly #counterName: string
  readonly #repeatLoop: BackgroundLoop
  /** Empty before the first write, which is how the store represents a missing counter. */
  #lastWrittenCounter = ''
  /** Each tick of `#repeatLoop` moves these to `#dueAtNextTick`, so they wait a full delay before their repeat. */
  #sentSinceLastTick: InvalidationRequest[][] = []
  #dueAtNextTick: InvalidationRequest[][] = []
  #queueTail: Promise<unknown> = Promise.resolve()
  /** When the current message arrived or the iterable threw. Undefined while waiting for a message. */
  #laggingSinceMs: number | undefined

  constructor(context: CacheContext, messages: AsyncIterable<unknown>, handlers: HandlerRunner) {
    this.#context = context
    this.#messages = messages[Symbol.asyncIterator]()
    this.#handlers = handlers
    this.#counterName = checkpointName([context.random.claim()])
    this.#repeatLoop = new BackgroundLoop(context.time, () =>
      this.#trySerially(() => this.#checkForLossAndRepeat()).then(() => REPEAT_DELAY_MS),
    )
  }

  get lagMs(): number {
    return this.#laggingSinceMs === undefined ? 0 : this.#context.time.now() - this.#laggingSinceMs
  }

  run(): Promise<void> {
    return this.#consumeMessages().catch((cause: unknown) => {
      // After `close`, the application closes its client, which fails the read that is still waiting.
      if (this.#repeatLoop.isStopped) return
      this.#laggingSinceMs ??= this.#context.time.now()
      throw cause
    })
  }

  async #consumeMessages(): Promise<void> {
    const { time } = this.#context
    this.#repeatLoop.startAfter(REPEAT_DELAY_MS)
    for (let messageCount = 1; !this.#repeatLoop.isStopped; messageCount++) {
      // If the iterable always has a message ready, this loop could block the event loop. Pause to let timers run.
      if (messageCount % MESSAGES_BETWEEN_PAUSES === 0) await sleep(time.clock, 0)
      if (this.#repeatLoop.isStopped) return

      const { done, value } = await this.#messages.next()
      if (done || this.#repeatLoop.isStopped) return

      this.#laggingSinceMs = time.now()
      const invalidations = await this.#handlers.collectInvalidations(() => parseChangeMessage(value))
      while (!this.#repeatLoop.isStopped) {
        const wasSent = await this.#trySerially(() => this.#sendAndReload(invalidations))
        if (wasSent) break
        await sleep(time.clock, RETRY_DELAY_MS)
      }
      if (invalidations.length > 0) this.#sentSinceLastTick.push(invalidations)
      this.#laggingSinceMs = undefined
    }
  }

  async close(): Promise<void> {
    await this.#repeatLoop.stop()
    await this.#trySerially(() => this.#sendAndReload([...this.#dueAtNextTick, ...this.#sentSinceLastTick].flat()))
    // Not awaited: a generator that is waiting for a message returns only when the message arrives.
    Promise.resolve(this.#messages.return?.()).catch(() => {})
  }

  async #checkForLossAndRepeat(): Promise<void> {
    const { connection, events } = this.#context
    const storedCounter = (await connection.read([this.#counterName])).get(this.#counterName) ?? ''
    const hasLostData = Number(storedCounter) < Number(this.#lastWrittenCounter)
    await this.#sendAndIncrementCounter(hasLostData ? [CLEAR_WHOLE_CACHE] : [], storedCounter)
    if (hasLostData)
      reportChangesLost(
        events,
        this.#handlers.tables,
        new Error('the store has lost recent writes, probably in a restart or a failover'),
      )

    await this.#sendAndReload(this.#dueAtNextTick.flat())
    this.#dueAtNextTick = this.#sentSinceLastTick
    this.#sentSinceLastTick = []
  }

  async #sendAndReload(invalidations: readonly InvalidationRequest[]): Promise<void> {
    for (const chunk of this.#context.invalidator.splitIntoStoreCalls(invalidations))
      await this.#sendAndIncrementCounter(chunk, this.#lastWrittenCounter)
    if (!this.#repeatLoop.isStopped) this.#context.invalidator.reloadInBackground(invalidations)
  }

  async #sendAndIncrementCounter(invalidations: readonly InvalidationRequest[], from: string): Promise<void> {
    const to = String(Number(this.#lastWrittenCounter) + 1)
    await this.#context.invalidator.sendWithCheckpoint(invalidations, { name: this.#counterName, from, to })
    this.#lastWrittenCounter = to
  }

  /** Runs `work` after all earlier work. Returns false if the store failed, which the event `store-down` reports. */
  #trySerially(work: () => Promise<void>): Promise<boolean> {
    const succeeded = this.#queueTail.then(work).then(
      () => true,
      () => false,
    )
    this.#queueTail = succeeded
    return succeeded
  }
}
