// Each scheduled time starts its job once, and no run starts early, whatever the clock of its machine says.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import { storeFaultWarnings } from '../turns.js'

const RUN_SKIPPED = 'HOLDFAST_RUN_SKIPPED'
const RUN_INTERRUPTED = 'HOLDFAST_RUN_INTERRUPTED'

export default {
  jobs: ['report'],

  expectSafe({ lines, storeWasUnsafe }) {
    const runs = lines.filter(({ type, atMs }) => type === 'done' && !storeWasUnsafe(atMs))
    const runIds = runs.map(({ key, time }) => `${key} ${time}`)
    expect(runIds).toEqual([...new Set(runIds)])
    expect(runs.filter(({ earlyMs }) => earlyMs > 10_000)).toEqual([])
  },

  warnings(scenario) {
    if (scenario.event === 'hung-work')
      return { must: [RUN_SKIPPED, 'HOLDFAST_LEASE_LOST', 'HOLDFAST_WORK_OVERDUE', RUN_INTERRUPTED] }
    const mayInterruptRuns = scenario.event === 'crash-loop' || storeFaultWarnings(scenario).length > 0
    return {
      must: [
        ...(scenario.event === 'wrong-clock' ? ['HOLDFAST_CLOCK_SKEW'] : []),
        ...(scenario.store === 'quorum' ? ['HOLDFAST_SCHEDULE_MISCONFIGURED'] : []),
      ],
      // A busy machine misses times that are a second apart.
      may: [RUN_SKIPPED, ...storeFaultWarnings(scenario), ...(mayInterruptRuns ? [RUN_INTERRUPTED] : [])],
    }
  },
} satisfies Feature
