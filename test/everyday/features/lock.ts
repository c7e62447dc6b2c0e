// A lock has one holder at a time, and its tokens rise.
import { expect } from 'vitest'
import type { Feature, Line } from '../feature.js'

const LOST = 'HOLDFAST_LEASE_LOST'
const FAILING = 'HOLDFAST_STORE_FAILING'
const REPAIRED = 'HOLDFAST_TABLES_REPAIRED'

export default {
  jobs: ['orders', 'import'],

  assertSafe({ lines, storeWasUnsafe }) {
    const steps = lines.filter(({ type, at }) => type === 'done' && !storeWasUnsafe(at)).sort((a, b) => a.from - b.from)
    const latest = new Map<string, Line>()
    for (const step of steps) {
      const before = latest.get(step.key)
      latest.set(step.key, step)
      if (before === undefined) continue
      const both = JSON.stringify([before, step])
      expect(step.from, `two holders: ${both}`).toBeGreaterThanOrEqual(before.to)
      const isSameLease = step.process === before.process && step.job === 'import'
      expect(step.token, `tokens do not rise: ${both}`).toBeGreaterThanOrEqual(before.token + (isSameLease ? 0 : 1))
    }
  },

  warnings({ event, store }) {
    switch (event) {
      case 'hung-work':
        return { must: [LOST] }
      case 'server-restart':
        return { must: [LOST, FAILING] }
      case 'planned-failover':
      case 'slow-server':
        return { may: [LOST, FAILING] }
      case 'silent-member':
        // The NATS client leaves a silent server only after several pings.
        return store === 'nats' ? { may: [FAILING] } : {}
      case 'migration':
        return { must: store === 'redis' ? [LOST] : [LOST, REPAIRED] }
      case 'changed-credentials':
        return { must: [FAILING] }
      default:
        return {}
    }
  },
} satisfies Feature
