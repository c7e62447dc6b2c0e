// Each scheduled time starts its job once, and no run starts early, whatever the clock of its machine says.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import { storeFaultWarnings } from '../turns.js'

const SKIPPED = 'HOLDFAST_RUN_SKIPPED'
const INTERRUPTED = 'HOLDFAST_RUN_INTERRUPTED'

export default {
  jobs: ['report'],

  expectSafe({ lines, storeWasUnsafe }) {
    const runs = lines.filter(({ type, at }) => type === 'done' && !storeWasUnsafe(at))
    const times = runs.map(({ key, time }) => `${key} ${time}`)
    expect(times).toEqual([...new Set(times)])
    expect(runs.filter(({ earlyMs }) => earlyMs > 10_000)).toEqual([])
  },

  warnings(scene) {
    if (scene.event === 'hung-work')
      return { must: [SKIPPED, 'HOLDFAST_LEASE_LOST', 'HOLDFAST_WORK_OVERDUE', INTERRUPTED] }
    const mayCutOff = scene.event === 'crash-loop' || storeFaultWarnings(scene).length > 0
    return {
      must: [
        ...(scene.event === 'wrong-clock' ? ['HOLDFAST_CLOCK_SKEW'] : []),
        ...(scene.store === 'quorum' ? ['HOLDFAST_SCHEDULE_MISCONFIGURED'] : []),
      ],
      // A busy machine misses times that are a second apart.
      may: [SKIPPED, ...storeFaultWarnings(scene), ...(mayCutOff ? [INTERRUPTED] : [])],
    }
  },
} satisfies Feature
