// A simulated process: the clocks of its machine, and whether it runs at all. The library runs in it unmodified. That
// is possible because the library depends only on a clock, timers and a store, which are all simulated.
//
// A process can stop running in three ways:
// - Paused: its wall clock and its monotonic clock keep running. Timers and messages are held back until it resumes.
// - Asleep: the whole machine is suspended. This is like a pause, but the monotonic clock stops too.
// - Dead: the process has crashed, and never receives a timer or a message again.
import type { Clock, Timer } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import type { EventQueue } from './event-queue.js'
import type { RandomStream } from './random-stream.js'

/**
 * The clocks of a machine: how fast they run, relative to the simulation's own time.
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export interface Rates {
  /** The speed of the monotonic clock: 1.05 is 5 % fast. */
  readonly mono: number
  /** The speed of the wall clock. */
  readonly wall: number
  /** Whether the machine's wall clock starts with a random offset. */
  readonly wallsDiffer: boolean
}

interface Due {
  readonly kind: 'timer' | 'message'
  readonly run: () => void
}

export class SimulatedProcess {
  /** The index of the process, which stays the same after a restart. */
  readonly slot: number
  /** A unique name. `B2` is the second process that was started in slot B (index 1). */
  readonly name: string
  readonly clock: Clock
  state: 'running' | 'paused' | 'asleep' | 'dead' = 'running'
  readonly #schedule: EventQueue
  readonly #rates: Rates
  readonly #draws: RandomStream
  #monoMs: number
  #wallMs: number
  #readMs: number
  #backlog: Due[] = []
  readonly #timers = new Set<{ alive: boolean }>()

  constructor(schedule: EventQueue, slot: number, start: number, rates: Rates, draws: RandomStream) {
    this.#schedule = schedule
    this.slot = slot
    this.name = `${'ABCDEFGH'[slot]}${start}`
    this.#rates = rates
    this.#draws = draws
    this.#monoMs = draws.integerBetween(0, 1_000_000)
    const aheadMs = draws.integerBetween(-5_000, 5_000)
    this.#wallMs = Date.UTC(2026, 0, 1) + (rates.wallsDiffer ? aheadMs : 0)
    this.#readMs = schedule.nowMs
    this.clock = {
      monoMs: () => this.#read()[0],
      wallMs: () => this.#read()[1],
      setTimer: (delayMs, fn) => this.#setTimer(delayMs, fn),
    }
  }

  /** How fast a client's time passes here: it advances with the faster clock. */
  get clockRate(): number {
    return Math.max(this.#rates.mono, this.#rates.wall)
  }

  /** Whether a timer is set that would keep a real process alive. */
  get keepsAlive(): boolean {
    return [...this.#timers].some(({ alive }) => alive)
  }

  /**
   * Runs the callback of a timer or a message. If the process is paused or asleep, the callback waits until the process
   * resumes. If the process has crashed, the callback is dropped.
   */
  deliver(kind: Due['kind'], run: () => void): void {
    if (this.state === 'running') run()
    else if (this.state !== 'dead') this.#backlog.push({ kind, run })
  }

  /** Resolves after `ms` of this process's own time, or as soon as the signal aborts. */
  wait(ms: number, signal?: AbortSignal): Promise<void> {
    return sleep(this.clock, ms, { signal })
  }

  pause(): void {
    this.#change('paused')
  }

  sleep(): void {
    this.#change('asleep')
  }

  crash(): void {
    this.#change('dead')
    this.#backlog = []
    this.#timers.clear()
  }

  /** Resumes the process, and delivers its overdue timers and messages in a burst. Either kind may come first. */
  resume(): void {
    if (this.state !== 'paused' && this.state !== 'asleep') return
    this.#change('running')
    const first = this.#draws.chance(0.5) ? 'timer' : 'message'
    const backlog = this.#backlog
    this.#backlog = []
    for (const { kind, run } of [
      ...backlog.filter((due) => due.kind === first),
      ...backlog.filter((due) => due.kind !== first),
    ])
      this.#schedule.after(0, () => this.deliver(kind, run))
  }

  /** Sets the time of day forward or back. */
  stepWall(ms: number): void {
    this.#read()
    this.#wallMs += ms
  }

  #change(state: SimulatedProcess['state']): void {
    this.#read()
    if (this.state !== 'dead') this.state = state
  }

  /** Brings both clocks up to now. */
  #read(): [monoMs: number, wallMs: number] {
    const passedMs = this.#schedule.nowMs - this.#readMs
    if (passedMs > 0) {
      this.#readMs = this.#schedule.nowMs
      this.#wallMs += passedMs * this.#rates.wall
      if (this.state !== 'asleep') this.#monoMs += passedMs * this.#rates.mono
    }
    return [this.#monoMs, this.#wallMs]
  }

  #setTimer(delayMs: number, fn: () => void): Timer {
    if (Number.isNaN(delayMs)) throw new TypeError('delayMs of a timer is NaN')
    const handle = { alive: true }
    this.#timers.add(handle)
    const dueMs = this.#read()[0] + Math.max(0, delayMs)
    // The monotonic clock stops while the machine sleeps. After a sleep, `fire` may therefore run before the timer is
    // due by that clock. In that case `fire` schedules itself again for the remaining time.
    const fire = () => {
      if (!this.#timers.has(handle)) return
      const leftMs = dueMs - this.#read()[0]
      if (leftMs > 0) return arm(leftMs)
      this.#timers.delete(handle)
      fn()
    }
    const arm = (leftMs: number) => {
      happening = this.#schedule.after(leftMs / this.#rates.mono + 1e-6, () => this.deliver('timer', fire))
    }
    let happening: ReturnType<EventQueue['after']> | undefined
    arm(Math.max(0, delayMs))
    return {
      cancel: () => {
        this.#timers.delete(handle)
        if (happening !== undefined) happening.run = undefined
      },
      keepAlive: (on) => {
        handle.alive = on
      },
    }
  }
}
