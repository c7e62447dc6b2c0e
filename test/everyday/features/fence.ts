// Once a fence has admitted a token, it admits no write with a lower one.
import { expect } from 'vitest'
import { type Feature, PROCESS_KILL_EVENTS } from '../feature.js'
import lock from './lock.js'

export default {
  runsIn: ({ store }) => ['postgres', 'redis', 'quorum', 'mysql', 'mongodb'].includes(store),
  jobs: ['ledger'],

  expectSafe({ lines, storeWasUnsafe, event, store }) {
    // An old snapshot of Redis has an old fence, which admits a stale write until the next holder has written.
    const checkedTypes = event === 'server-restart' && store === 'redis' ? ['done'] : ['done', 'stale write']
    const writes = lines.filter(
      ({ type, atMs, startMs }) => checkedTypes.includes(type) && ![startMs, atMs].some(storeWasUnsafe),
    )

    for (const write of writes) {
      const earlierHigherWrite = writes.find(({ atMs, token }) => atMs < write.startMs && token > write.token)
      expect(earlierHigherWrite, `admitted after a higher token: ${JSON.stringify(write)}`).toBeUndefined()
    }
  },

  warnings: (scenario) => ({
    may: [
      ...Object.values(lock.warnings(scenario)).flat(),
      // A transaction of three slow round trips keeps the next holder waiting for over 5 seconds.
      ...(scenario.event === 'slow-server' ? ['HOLDFAST_FENCE_BLOCKED'] : []),
      // The server keeps the transaction of a half-open connection, until the next holder or a time limit ends it.
      ...(scenario.event === 'half-open-connections' ? ['HOLDFAST_FENCE_BLOCKED', 'HOLDFAST_TRANSACTION_ENDED'] : []),
      ...(scenario.event === 'half-open-connections' ? ['HOLDFAST_COMMIT_OVERDUE', 'HOLDFAST_FENCE_OVERDUE'] : []),
      // MongoDB keeps the open transaction of a killed process until its time limit.
      ...(PROCESS_KILL_EVENTS.includes(scenario.event) && scenario.store === 'mongodb'
        ? ['HOLDFAST_FENCE_BLOCKED']
        : []),
    ],
  }),
} satisfies Feature
