// Each partition has one owner at a time, and all of them are served.
import type { Feature } from '../feature.js'
import { assertTurns, storeWarnings } from '../turns.js'

export default {
  // The other stores do not support `limit`.
  runsIn: ({ store }) => ['postgres', 'redis', 'mysql', 'mongodb'].includes(store),
  jobs: ['orders-0', 'orders-1'],
  assertSafe: assertTurns,
  warnings: (scene) =>
    scene.event === 'hung-work' ? { must: ['HOLDFAST_MOVE_BLOCKED'] } : { may: storeWarnings(scene) },
} satisfies Feature
