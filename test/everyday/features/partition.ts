// Each partition has one owner at a time, and all of them are served.
import type { Feature } from '../feature.js'
import { assertTurns, storeWarnings } from '../turns.js'

export default {
  // The other stores do not support `limit`.
  runsIn: ({ store }) => ['postgres', 'redis', 'mysql', 'mongodb'].includes(store),
  jobs: ['orders-0', 'orders-1'],
  assertSafe: assertTurns,
  warnings(scene, afterStall) {
    if (scene.event !== 'hung-work') return { may: storeWarnings(scene) }
    // A partition whose lease was lost changes its owner without a move that the hung call could block.
    const wasLost = /the lease on "shares#\d+" .* could not be renewed/.test(afterStall)
    return wasLost ? { may: ['HOLDFAST_CALL_BLOCKED', 'HOLDFAST_WORK_FAILED'] } : { must: ['HOLDFAST_MOVE_BLOCKED'] }
  },
} satisfies Feature
