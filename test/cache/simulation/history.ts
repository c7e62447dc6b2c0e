// Records the commits of a simulated run, and checks that each read is as fresh as the cache guarantees. A row is
// represented by its version number, which starts at 1.
import type { Environment, SimulatedProcess } from './environment.js'

/** From `fromMs` on, reads of `key` must return at least `version`, in `onlyProcess` or else in every process. */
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
  /** A read that overlaps this time may be stale, because the store is failing over or has just recovered. */
  exemptWindow = { fromMs: 0, toMs: 0 }
  readonly #env: Environment
  readonly #versions = new Map<number, number>()
  readonly #requirements: Requirement[] = []
  readonly #maxAgeMs: number

  /** `maxAgeMs`: for how long after a commit a read may be stale, whatever goes wrong. */
  constructor(env: Environment, maxAgeMs: number) {
    this.#env = env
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
    this.#requirements.push({ ...requirement, fromMs: this.#env.nowMs + afterMs })
  }

  /** Collects the requirements for a read that begins now. Returns the function that checks the read's result. */
  beginRead(process: SimulatedProcess, key: number): (version: number | undefined) => void {
    const { nowMs: startedAtMs } = this.#env
    const dueRequirements = this.#requirements.filter(
      (requirement) =>
        requirement.key === key &&
        requirement.fromMs <= startedAtMs &&
        (requirement.onlyProcess ?? process) === process,
    )

    return (version = 0) => {
      this.checkedReads++
      const unmet = dueRequirements.find((requirement) => requirement.version > version)
      const description = `a read of key ${key} at ${startedAtMs} ms returned version ${version}`
      const isExempt = this.#env.nowMs >= this.exemptWindow.fromMs && startedAtMs < this.exemptWindow.toMs

      if (unmet !== undefined && !isExempt)
        this.violations.push(`stale value: ${description}, not ${unmet.version}, though ${unmet.reason}`)
      if (version > this.version(key)) this.violations.push(`uncommitted value: ${description}`)
    }
  }
}
