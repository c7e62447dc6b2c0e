// Makes calls for the same id run one at a time, in the order of their arrival. A turn is the time in which one call
// runs.

import type { Alarm } from '../../core/alarms.js'
import { Fifo } from '../../core/fifo.js'
import type { TaskHost } from '../task.js'

/** If a running call blocks the next call for this long, a warning is reported. */
export const BLOCKED_WARNING_MS = 60_000

interface Queue {
  readonly waiting: Fifo<() => void>
  /** Set while a call waits for the running one. */
  alarm: Alarm | undefined
}

export class KeyedMutex {
  readonly #context: TaskHost['context']
  readonly #onBlocked: (id: string) => void
  readonly #queues = new Map<string, Queue>()

  constructor(context: TaskHost['context'], onBlocked: (id: string) => void) {
    this.#context = context
    this.#onBlocked = onBlocked
  }

  isLocked(id: string): boolean {
    return this.#queues.has(id)
  }

  /**
   * Waits until the earlier calls for `id` have ended. Returns a function that ends the turn; extra calls do nothing.
   */
  async lock(id: string): Promise<() => void> {
    const busy = this.#queues.get(id)
    const queue = busy ?? { waiting: new Fifo<() => void>(), alarm: undefined }
    this.#queues.set(id, queue)
    if (busy !== undefined) {
      queue.alarm ??= this.#watch(id)
      await new Promise<void>((start) => queue.waiting.push(start))
    }
    let hasEnded = false
    return () => {
      if (!hasEnded) this.#startNext(id, queue)
      hasEnded = true
    }
  }

  #startNext(id: string, queue: Queue): void {
    const start = queue.waiting.shift()
    this.#context.alarms.cancel(queue.alarm)
    queue.alarm = queue.waiting.size > 0 ? this.#watch(id) : undefined
    if (start === undefined) this.#queues.delete(id)
    else start()
  }

  #watch(id: string): Alarm {
    const { alarms, timeline } = this.#context
    return alarms.set(timeline.now() + BLOCKED_WARNING_MS, () => this.#onBlocked(id), false)
  }
}
