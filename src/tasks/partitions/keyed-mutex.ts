// An in-process mutex for each id: calls for the same id run one at a time, in order of arrival. A hung call would
// block its id unnoticed, so a long wait is reported through `onBlocked`.

import type { Alarm } from '../../core/alarms.js'
import { Fifo } from '../../core/fifo.js'
import type { TaskHost } from '../task.js'

export const BLOCKED_WARNING_MS = 60_000

interface WaitQueue {
  readonly waiting: Fifo<() => void>
  alarm: Alarm | undefined
}

export class KeyedMutex {
  readonly #context: TaskHost['context']
  readonly #onBlocked: (id: string) => void
  /** An id has an entry exactly while it is locked. */
  readonly #queues = new Map<string, WaitQueue>()

  constructor(context: TaskHost['context'], onBlocked: (id: string) => void) {
    this.#context = context
    this.#onBlocked = onBlocked
  }

  isLocked(id: string): boolean {
    return this.#queues.has(id)
  }

  /** Returns an idempotent function that unlocks `id`. */
  async lock(id: string): Promise<() => void> {
    const existingQueue = this.#queues.get(id)
    const queue = existingQueue ?? { waiting: new Fifo<() => void>(), alarm: undefined }
    this.#queues.set(id, queue)
    if (existingQueue !== undefined) {
      queue.alarm ??= this.#setBlockedAlarm(id)
      await new Promise<void>((wakeWaiter) => queue.waiting.push(wakeWaiter))
    }

    let isUnlocked = false
    return () => {
      if (!isUnlocked) this.#passLockOn(id, queue)
      isUnlocked = true
    }
  }

  #passLockOn(id: string, queue: WaitQueue): void {
    const wakeWaiter = queue.waiting.shift()
    this.#context.alarms.cancel(queue.alarm)
    queue.alarm = queue.waiting.size > 0 ? this.#setBlockedAlarm(id) : undefined

    if (wakeWaiter === undefined) this.#queues.delete(id)
    else wakeWaiter()
  }

  #setBlockedAlarm(id: string): Alarm {
    const { alarms, timeline } = this.#context
    return alarms.set(timeline.now() + BLOCKED_WARNING_MS, () => this.#onBlocked(id), false)
  }
}
