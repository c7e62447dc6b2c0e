// The simulated database, and the promises against which every read is checked. A row is its version number.
import type { Environment, SimulatedProcess } from './environment.js'

/** From `fromMs` on, reads of `key` have to return at least `version`: in one process, or in all. */
interface Requirement {
  readonly key: number
  readonly version: number
  readonly fromMs: number
  readonly onlyProcess?: SimulatedProcess
  readonly reason: string
}

export class History {
  readonly violations: string[] = []
  checkedReads = 0
  /** The window of a failover. A read that overlaps it may return an old value. */
  failoverWindow = { fromMs: 0, toMs: 0 }
  readonly #world: Environment
  readonly #versions = new Map<number, number>()
  readonly #requirements: Requirement[] = []
  readonly #maxAgeMs: number

  /** `maxAgeMs`: how long after a commit the old value may be read, whatever goes wrong. */
  constructor(world: Environment, maxAgeMs: number) {
    this.#world = world
    this.#maxAgeMs = maxAgeMs
  }

  version(key: number): number {
    return this.#versions.get(key) ?? 1
  }

  commit(key: number): number {
    const version = this.version(key) + 1
    this.#versions.set(key, version)
    this.requireVersion(this.#maxAgeMs, { key, version, reason: `it was committed at least ${this.#maxAgeMs} ms ago` })
    return version
  }

  requireVersion(afterMs: number, requirement: Omit<Requirement, 'fromMs'>): void {
    this.#requirements.push({ ...requirement, fromMs: this.#world.nowMs + afterMs })
  }

  /** Notes what a read that begins now has to see. Returns the function that checks its result. */
  beginRead(process: SimulatedProcess, key: number): (version: number | undefined) => void {
    const { nowMs } = this.#world
    const due = this.#requirements.filter(
      (one) => one.key === key && one.fromMs <= nowMs && (one.onlyProcess ?? process) === process,
    )
    return (version = 0) => {
      this.checkedReads++
      const missed = due.find((one) => one.version > version)
      const read = `a read of key ${key} at ${nowMs} ms returned version ${version}`
      const isExempt = this.#world.nowMs >= this.failoverWindow.fromMs && nowMs < this.failoverWindow.toMs
      if (missed !== undefined && !isExempt)
        this.violations.push(`old value: ${read}, not ${missed.version}, though ${missed.reason}`)
      if (version > this.version(key)) this.violations.push(`uncommitted value: ${read}`)
    }
  }
}
