// A fence admits no token after a higher one.
import { expect } from 'vitest'
import { type Feature, PROCESS_KILL_EVENTS } from '../feature.js'
import lock from './lock.js'

export default {
  runsIn: ({ store }) => ['postgres', 'redis', 'quorum', 'mysql', 'mongodb'].includes(store),
  jobs: ['ledger'],

  expectSafe({ lines, storeWasUnsafe, event, store }) {
    // An old snapshot of Redis has an old fence, which admits a stale write until the next holder has written.
    const types = event === 'server-restart' && store === 'redis' ? ['done'] : ['done', 'stale write']
    const writes = lines.filter(({ type, at, from }) => types.includes(type) && ![from, at].some(storeWasUnsafe))
    for (const write of writes) {
      const higher = writes.find(({ at, token }) => at < write.from && token > write.token)
      expect(higher, `admitted after a higher token: ${JSON.stringify(write)}`).toBeUndefined()
    }
  },

  warnings: (scene) => ({
    may: [
      ...Object.values(lock.warnings(scene)).flat(),
      // A transaction of three slow round trips keeps the next holder waiting for over 5 seconds.
      ...(scene.event === 'slow-server' ? ['HOLDFAST_FENCE_BLOCKED'] : []),
      // The server keeps the transaction of a half-open connection, until the next holder or a time limit ends it.
      ...(scene.event === 'half-open-connections' ? ['HOLDFAST_FENCE_BLOCKED', 'HOLDFAST_TRANSACTION_ENDED'] : []),
      ...(scene.event === 'half-open-connections' ? ['HOLDFAST_COMMIT_OVERDUE', 'HOLDFAST_FENCE_OVERDUE'] : []),
      // MongoDB keeps the open transaction of a killed process until its time limit.
      ...(PROCESS_KILL_EVENTS.includes(scene.event) && scene.store === 'mongodb' ? ['HOLDFAST_FENCE_BLOCKED'] : []),
    ],
  }),
} satisfies Feature
