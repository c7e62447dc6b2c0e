// An election has one leader at a time. A hung leader is reported and replaced.
import type { Feature } from '../feature.js'
import { assertTurns, storeWarnings } from '../turns.js'

export default {
  jobs: ['mailer'],
  assertSafe: assertTurns,
  warnings: (scene) =>
    scene.event === 'hung-work'
      ? { must: ['HOLDFAST_LEASE_LOST', 'HOLDFAST_WORK_OVERDUE'] }
      : { may: storeWarnings(scene) },
} satisfies Feature
