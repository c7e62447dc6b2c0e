// Each scheduled run starts at most once, and none starts early, even if its machine's clock is wrong.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import { storeFaultWarnings } from '../turns.js'

const RUN_SKIPPED = 'HOLDFAST_RUN_SKIPPED'
const RUN_INTERRUPTED = 'HOLDFAST_RUN_INTERRUPTED'

export default {
  runsIn: ({ store }) => store !== 'quorum',

  jobs: ['report'],

  expectSafe({ lines, storeWasUnsafe }) {
    const runs = lines.filter(({ type, atMs }) => type === 'done' && !storeWasUnsafe(atMs))
    const runIds = runs.map(({ key, time }) => `${key} ${time}`)
    expect(runIds, 'a run started twice').toEqual([...new Set(runIds)])
    expect(runs.filter(({ earlyMs }) => earlyMs > 10_000)).toEqual([])
  },

  warnings(scenario) {
    if (scenario.event === 'hung-work')
      return { must: [RUN_SKIPPED, 'HOLDFAST_LEASE_LOST', 'HOLDFAST_WORK_OVERDUE', RUN_INTERRUPTED] }

    const mayInterruptRuns = scenario.event === 'crash-loop' || storeFaultWarnings(scenario).length > 0
    return {
      must: scenario.event === 'wrong-clock' ? ['HOLDFAST_CLOCK_SKEW'] : [],
      // A busy machine skips some runs, because they are only a second apart.
      may: [RUN_SKIPPED, ...storeFaultWarnings(scenario), ...(mayInterruptRuns ? [RUN_INTERRUPTED] : [])],
    }
  },
} satisfies Feature
