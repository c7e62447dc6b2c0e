// A semaphore never has more holders than the limit of any of them.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import lock from './lock.js'

export default {
  jobs: ['uploads'],

  runsIn: ({ store }) => ['postgres', 'redis', 'mysql', 'mongodb'].includes(store),

  expectSafe({ lines, storeWasUnsafe }) {
    const steps = lines.filter(({ type, at }) => type === 'done' && !storeWasUnsafe(at))
    for (const step of steps) {
      const together = steps.filter(({ key, from, to }) => key === step.key && from <= step.from && step.from < to)
      const limit = Math.min(...together.map((other) => other.limit))
      expect(together.length, `too many holders: ${JSON.stringify(together)}`).toBeLessThanOrEqual(limit)
      expect(new Set(together.map(({ token }) => token)).size).toBe(together.length)
    }
  },

  warnings: (scene) => ({ may: Object.values(lock.warnings(scene)).flat() }),
} satisfies Feature
