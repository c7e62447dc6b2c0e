// The core of a discrete-event simulation: a priority queue of events, and a clock that jumps from one event to the
// next. That clock is called true time, because the simulated machines have their own clocks, which may be wrong.
//
// After each event, all pending promise callbacks (microtasks) run, as on a real event loop. The code under test
// therefore runs in a realistic order, and in the same order in every run.

export interface ScheduledEvent {
  readonly atMs: number
  /** Breaks ties: events with the same `atMs` run in the order in which they were scheduled. */
  readonly order: number
  /** Undefined once the event is cancelled. */
  run: (() => void) | undefined
  /** Set if the event runs no code of the library. */
  readonly skipsMicrotaskWait: boolean
}

/** Beyond this, the queue assumes an endless loop and throws. */
const EVENTS_PER_INSTANT_MAX = 20_000

export class EventQueue {
  /** True time, in ms since the start of the run. */
  nowMs = 0
  /** A binary min-heap, with the earliest event at index 0. */
  readonly #heap: ScheduledEvent[] = []
  #nextOrder = 0
  #eventsAtThisInstant = 0

  at(atMs: number, run: () => void, skipsMicrotaskWait = false): ScheduledEvent {
    const event: ScheduledEvent = {
      atMs: Math.max(atMs, this.nowMs),
      order: this.#nextOrder++,
      run,
      skipsMicrotaskWait,
    }
    this.#heapPush(event)
    return event
  }

  after(ms: number, run: () => void, skipsMicrotaskWait = false): ScheduledEvent {
    return this.at(this.nowMs + ms, run, skipsMicrotaskWait)
  }

  /** Lets time pass until `endMs`, or until the condition holds after an event. Returns whether the condition holds. */
  async runUntil(endMs: number, isDone: () => boolean = () => false): Promise<boolean> {
    const ticks = new EventLoopTicks()
    await ticks.next()

    while (!isDone()) {
      const next = this.#heap[0]
      if (next === undefined || next.atMs > endMs) {
        this.nowMs = Math.max(this.nowMs, endMs)
        break
      }
      this.#heapPop()
      if (next.run === undefined) continue

      this.#eventsAtThisInstant = next.atMs > this.nowMs ? 0 : this.#eventsAtThisInstant + 1
      if (this.#eventsAtThisInstant > EVENTS_PER_INSTANT_MAX)
        throw new Error(`more than ${EVENTS_PER_INSTANT_MAX} events at one instant: a loop without a delay`)

      this.nowMs = next.atMs
      next.run()
      if (!next.skipsMicrotaskWait) await ticks.next()
    }

    ticks.end()
    return isDone()
  }

  #heapPush(event: ScheduledEvent): void {
    const heap = this.#heap
    let index = heap.push(event) - 1
    while (index > 0) {
      const parentIndex = (index - 1) >> 1
      const parent = heap[parentIndex] as ScheduledEvent
      if (isBefore(parent, event)) break
      heap[index] = parent
      index = parentIndex
    }
    heap[index] = event
  }

  #heapPop(): void {
    const heap = this.#heap
    const last = heap.pop()
    if (last === undefined || heap.length === 0) return

    let index = 0
    for (;;) {
      let childIndex = 2 * index + 1
      if (childIndex >= heap.length) break
      if (
        childIndex + 1 < heap.length &&
        isBefore(heap[childIndex + 1] as ScheduledEvent, heap[childIndex] as ScheduledEvent)
      )
        childIndex++
      const child = heap[childIndex] as ScheduledEvent
      if (isBefore(last, child)) break
      heap[index] = child
      index = childIndex
    }
    heap[index] = last
  }
}

const isBefore = (a: ScheduledEvent, b: ScheduledEvent) => a.atMs < b.atMs || (a.atMs === b.atMs && a.order < b.order)

/**
 * Waits for the next turn of the real event loop. By then, all pending promise callbacks have run. Uses a message
 * channel, because `setTimeout` and `setImmediate` cost several times as much.
 */
class EventLoopTicks {
  readonly #channel = new MessageChannel()
  #resolveTick: (() => void) | undefined

  constructor() {
    this.#channel.port1.addEventListener('message', () => this.#resolveTick?.())
    this.#channel.port1.start()
  }

  next(): Promise<void> {
    return new Promise((resolve) => {
      this.#resolveTick = resolve
      this.#channel.port2.postMessage(0)
    })
  }

  end(): void {
    this.#channel.port1.close()
  }
}
