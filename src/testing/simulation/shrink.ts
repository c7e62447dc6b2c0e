// Shortens the plan of a failing simulation run by delta debugging. It removes a group of calls and faults, and runs
// the plan again. If the same guarantee still breaks, it keeps the shorter plan. The groups get smaller as the search
// goes on.
//
// The remaining messages mostly keep their delays and losses after a removal, because each message draws from its own
// stream of random numbers (draws.ts).
import { findViolations } from './checkers/index.js'
import type { Violation } from './history.js'
import type { Plan } from './plan.js'
import { executePlan } from './world.js'

/**
 * A shorter plan that breaks the same guarantee.
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export interface Shrunk {
  readonly plan: Plan
  readonly violation: Violation
  /** How many plans were tried. */
  readonly tried: number
}

/**
 * Returns the shortest plan found that still breaks `guarantee`. By default it tries up to 300 plans.
 *
 * @example
 * ```ts
 * const { plan, violations } = await simulate({ seed: 42 })
 * const [violation] = violations
 * if (violation !== undefined) console.error((await shrink(plan, violation.guarantee))?.plan.parts)
 * ```
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export async function shrink(plan: Plan, guarantee: string, triesMax = 300): Promise<Shrunk | undefined> {
  let tried = 0
  const breaks = async (candidate: Plan): Promise<Violation | undefined> => {
    tried++
    return findViolations(await executePlan(candidate)).find((violation) => violation.guarantee === guarantee)
  }
  let best = plan
  let violation = await breaks(plan)
  if (violation === undefined) return undefined

  const calmer = { ...best, lastCallers: 1 }
  const broken = await breaks(calmer)
  if (broken !== undefined) {
    best = calmer
    violation = broken
  }
  for (let size = Math.ceil(best.parts.length / 2); size >= 1 && tried < triesMax; ) {
    let isShorter = false
    for (let from = 0; from < best.parts.length && tried < triesMax; ) {
      const candidate = { ...best, parts: best.parts.toSpliced(from, size) }
      const broken = await breaks(candidate)
      if (broken === undefined) from += size
      else {
        best = candidate
        violation = broken
        isShorter = true
      }
    }
    if (size === 1 && !isShorter) break
    if (!isShorter || size > best.parts.length) size = Math.max(1, Math.floor(size / 2))
  }
  return { plan: best, violation, tried }
}
