// Repeats a step in the background, without keeping the process alive.
import type { Timer } from '../core/clock.js'
import type { CacheTime } from './time.js'

export class BackgroundLoop {
  isStopped = false
  readonly #time: CacheTime
  readonly #step: () => Promise<number>
  #timer: Timer | undefined
  #currentStep: Promise<void> | undefined

  /** `step` returns the pause before the next step in ms. It must not reject. */
  constructor(time: CacheTime, step: () => Promise<number>) {
    this.#time = time
    this.#step = step
  }

  /** Resolves after the first step. */
  start(): Promise<void> {
    this.#currentStep = this.#step().then((pauseMs) => this.startAfter(pauseMs))
    return this.#currentStep
  }

  startAfter(pauseMs: number): void {
    if (!this.isStopped) this.#timer = this.#time.setBackgroundTimer(pauseMs, () => void this.start())
  }

  /** Resolves when the current step has ended. */
  async stop(): Promise<void> {
    this.isStopped = true
    this.#timer?.cancel()
    await this.#currentStep
  }
}
