// The job of `holdfast run` runs in one process at a time. The command explains each failure, and is otherwise silent.
import { expect } from 'vitest'
import { EXIT } from '../../../src/cli/exit.js'
import type { EventName, Feature } from '../feature.js'

/** Events in which the store fails, so that a job can be ended or not started. */
const OUTAGES: readonly EventName[] = [
  'server-restart',
  'planned-failover',
  'failover-at-one-address',
  'half-open-connections',
  'slow-server',
  'migration',
  'full-server',
  'changed-credentials',
]
const STOPPED = EXIT.signalled + 15

export default {
  // Each run starts two more processes, so most events use only Redis.
  runsIn: ({ event, store }) =>
    store === 'redis' ||
    store === 'quorum' ||
    (store === 'postgres' && ['migration', 'busy-database', 'short-lived-processes'].includes(event)),

  jobs: ['backup'],

  expectSafe({ lines, event, storeWasUnsafe, hasStalled }) {
    const answers = lines.filter(({ type, at }) => type === 'done' && !storeWasUnsafe(at))
    for (const answer of answers) {
      const rival = answers.find(
        ({ token, at, process }) =>
          (token > answer.token && at < answer.from) || (token === answer.token && process !== answer.process),
      )
      expect(rival, `two jobs at once, beside ${JSON.stringify(answer)}`).toBeUndefined()
    }
    const ends = lines.filter(({ type }) => type === 'ended')
    for (const { code, signal, stderr } of ends) {
      const isOrderly = code === EXIT.ok || code === STOPPED || signal === 'SIGTERM'
      if (!hasStalled && !OUTAGES.includes(event))
        expect({ isOrderly, stderr }).toEqual({ isOrderly: true, stderr: '' })
      else if (!isOrderly) expect(`${code} ${stderr}`).toMatch(/^(69|79) holdfast: \S/)
    }
    if (event === 'server-restart') expect(ends.map(({ code }) => code)).toContain(EXIT.lost)
  },

  warnings: () => ({}),
} satisfies Feature
