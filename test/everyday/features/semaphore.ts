// A semaphore never has more holders than the lowest limit among them, and its concurrent holders have distinct tokens.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import lock from './lock.js'

export default {
  jobs: ['uploads'],

  runsIn: ({ store }) => ['postgres', 'redis', 'mysql', 'mongodb'].includes(store),

  expectSafe({ lines, storeWasUnsafe }) {
    const steps = lines.filter(({ type, atMs }) => type === 'done' && !storeWasUnsafe(atMs))
    for (const step of steps) {
      const concurrent = steps.filter(
        ({ key, startMs, endMs }) => key === step.key && startMs <= step.startMs && step.startMs < endMs,
      )
      const limit = Math.min(...concurrent.map((other) => other.limit))

      expect(concurrent.length, `too many holders: ${JSON.stringify(concurrent)}`).toBeLessThanOrEqual(limit)
      expect(new Set(concurrent.map(({ token }) => token)).size).toBe(concurrent.length)
    }
  },

  warnings: (scenario) => ({ may: Object.values(lock.warnings(scenario)).flat() }),
} satisfies Feature
