// A payment is charged once, and every caller gets the receipt of that charge.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import { STORE_FAULT_EVENTS } from '../turns.js'

export default {
  runsIn: ({ store }) => ['postgres', 'redis', 'quorum', 'mongodb'].includes(store),
  jobs: ['payments'],

  expectSafe({ lines, storeWasUnsafe, event, store }) {
    const ofPayments = lines.filter(({ type }) => type === 'charged' || type === 'done')
    let repeated = 0
    for (const key of new Set(ofPayments.map((line) => line.key))) {
      const ofKey = ofPayments.filter((line) => line.key === key)
      if (ofKey.some(({ at }) => storeWasUnsafe(at))) continue
      const chargers = ofKey.filter(({ type }) => type === 'charged').map(({ process }) => process)
      if (chargers.length > 1) repeated++
      for (const { type, receipt } of ofKey) if (type === 'done') expect(chargers).toContain(receipt)
    }
    // An old snapshot of Redis lacks the records of the payments that were in progress, one for each process.
    expect(repeated).toBeLessThanOrEqual(event === 'server-restart' && store === 'redis' ? 2 : 0)
  },

  warnings: ({ event }) => ({
    may: [
      ...(event === 'migration' ? ['HOLDFAST_TABLES_REPAIRED'] : []),
      // A claim that is granted too late is discarded, which needs the store too.
      ...(STORE_FAULT_EVENTS.includes(event) ? ['HOLDFAST_KEY_NOT_FREED'] : []),
    ],
  }),
} satisfies Feature
