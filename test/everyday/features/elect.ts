// An election has one leader at a time. A hung leader is reported and replaced.
import type { Feature } from '../feature.js'
import { expectMutualExclusion, storeFaultWarnings } from '../turns.js'

export default {
  jobs: ['mailer'],
  expectSafe: expectMutualExclusion,
  warnings: (scenario) =>
    scenario.event === 'hung-work'
      ? { must: ['HOLDFAST_LEASE_LOST', 'HOLDFAST_WORK_OVERDUE'] }
      : { may: storeFaultWarnings(scenario) },
} satisfies Feature
