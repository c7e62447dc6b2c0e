// Each partition has one owner at a time, and all of them are served.
import type { Feature } from '../feature.js'
import { expectMutualExclusion, storeFaultWarnings } from '../turns.js'

export default {
  // The other stores do not support `limit`.
  runsIn: ({ store }) => ['postgres', 'redis', 'mysql', 'mongodb'].includes(store),
  jobs: ['orders-0', 'orders-1'],
  expectSafe: expectMutualExclusion,
  warnings: (scenario) =>
    scenario.event === 'hung-work' ? { must: ['HOLDFAST_MOVE_BLOCKED'] } : { may: storeFaultWarnings(scenario) },
} satisfies Feature
