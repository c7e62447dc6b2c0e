// The simulation's own time, called true time. One queue of events drives the whole simulation. After an event, the
// schedule lets all pending promise callbacks run before it starts the next event, as a real event loop does. The code
// under test therefore runs in a realistic order, and in the same order in every run.

/** A scheduled event. */
export interface ScheduledEvent {
  readonly atMs: number
  readonly order: number
  /** Undefined once the event is cancelled. */
  run: (() => void) | undefined
  /** True if the event runs no code of the library. The schedule then skips the wait for promise callbacks. */
  readonly skipsMicrotaskWait: boolean
}

/** If more events than this happen at one instant, the schedule assumes an endless loop and throws. */
const AT_ONCE_MAX = 20_000

export class EventQueue {
  /** True time, in ms since the start of the world. */
  nowMs = 0
  readonly #heap: ScheduledEvent[] = []
  #order = 0
  #atOnce = 0

  /** Schedules an event for `atMs`, or for now if that time has passed. */
  at(atMs: number, run: () => void, isQuiet = false): ScheduledEvent {
    const happening: ScheduledEvent = {
      atMs: Math.max(atMs, this.nowMs),
      order: this.#order++,
      run,
      skipsMicrotaskWait: isQuiet,
    }
    this.#push(happening)
    return happening
  }

  after(ms: number, run: () => void, isQuiet = false): ScheduledEvent {
    return this.at(this.nowMs + ms, run, isQuiet)
  }

  /** Lets time pass until `endMs`, or until the condition holds after an event. Returns whether the condition holds. */
  async runUntil(endMs: number, isDone: () => boolean = () => false): Promise<boolean> {
    const turns = new Turns()
    await turns.next()
    while (!isDone()) {
      const next = this.#heap[0]
      if (next === undefined || next.atMs > endMs) {
        this.nowMs = Math.max(this.nowMs, endMs)
        break
      }
      this.#pop()
      if (next.run === undefined) continue
      this.#atOnce = next.atMs > this.nowMs ? 0 : this.#atOnce + 1
      if (this.#atOnce > AT_ONCE_MAX)
        throw new Error(`more than ${AT_ONCE_MAX} events at one instant: a loop without a delay`)
      this.nowMs = next.atMs
      next.run()
      if (!next.skipsMicrotaskWait) await turns.next()
    }
    turns.end()
    return isDone()
  }

  #push(happening: ScheduledEvent): void {
    const heap = this.#heap
    let place = heap.push(happening) - 1
    while (place > 0) {
      const up = (place - 1) >> 1
      const parent = heap[up] as ScheduledEvent
      if (isBefore(parent, happening)) break
      heap[place] = parent
      place = up
    }
    heap[place] = happening
  }

  #pop(): void {
    const heap = this.#heap
    const last = heap.pop()
    if (last === undefined || heap.length === 0) return
    let place = 0
    for (;;) {
      let down = 2 * place + 1
      if (down >= heap.length) break
      if (down + 1 < heap.length && isBefore(heap[down + 1] as ScheduledEvent, heap[down] as ScheduledEvent)) down++
      const child = heap[down] as ScheduledEvent
      if (isBefore(last, child)) break
      heap[place] = child
      place = down
    }
    heap[place] = last
  }
}

const isBefore = (a: ScheduledEvent, b: ScheduledEvent) => a.atMs < b.atMs || (a.atMs === b.atMs && a.order < b.order)

/**
 * Waits for the next turn of the real event loop. By then, all pending promise callbacks have run. Uses a message
 * channel, because `setTimeout` and `setImmediate` cost several times as much.
 */
class Turns {
  readonly #channel = new MessageChannel()
  #next: (() => void) | undefined

  constructor() {
    this.#channel.port1.addEventListener('message', () => this.#next?.())
    this.#channel.port1.start()
  }

  next(): Promise<void> {
    return new Promise((resolve) => {
      this.#next = resolve
      this.#channel.port2.postMessage(0)
    })
  }

  end(): void {
    this.#channel.port1.close()
  }
}
