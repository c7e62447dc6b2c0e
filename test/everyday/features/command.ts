// The job of `holdfast run` runs in one process at a time. The command explains each failure, and is otherwise silent.
import { expect } from 'vitest'
import { EXIT } from '../../../src/cli/exit.js'
import type { EventName, Feature } from '../feature.js'

/** Events in which the store fails, so that a job can be ended or not started. */
const OUTAGE_EVENTS: readonly EventName[] = [
  'server-restart',
  'planned-failover',
  'failover-at-one-address',
  'half-open-connections',
  'slow-server',
  'migration',
  'full-server',
  'changed-credentials',
]
const SIGTERM_EXIT_CODE = EXIT.signalled + 15

export default {
  // Each run starts two more processes, so most events use only Redis.
  runsIn: ({ event, store }) =>
    store === 'redis' ||
    store === 'quorum' ||
    (store === 'postgres' && ['migration', 'busy-database', 'short-lived-processes'].includes(event)),

  jobs: ['backup'],

  expectSafe({ lines, event, storeWasUnsafe, hasStalled }) {
    const responses = lines.filter(({ type, atMs }) => type === 'done' && !storeWasUnsafe(atMs))
    for (const response of responses) {
      const overlapping = responses.find(
        ({ token, atMs, process }) =>
          (token > response.token && atMs < response.startMs) ||
          (token === response.token && process !== response.process),
      )
      expect(overlapping, `two jobs at once, beside ${JSON.stringify(response)}`).toBeUndefined()
    }
    const exits = lines.filter(({ type }) => type === 'ended')
    for (const { code, signal, stderr } of exits) {
      const isCleanExit = code === EXIT.ok || code === SIGTERM_EXIT_CODE || signal === 'SIGTERM'
      if (!hasStalled && !OUTAGE_EVENTS.includes(event))
        expect({ isCleanExit, stderr }).toEqual({ isCleanExit: true, stderr: '' })
      else if (!isCleanExit) expect(`${code} ${stderr}`).toMatch(/^(69|79) holdfast: \S/)
    }
    if (event === 'server-restart') expect(exits.map(({ code }) => code)).toContain(EXIT.lost)
  },

  warnings: () => ({}),
} satisfies Feature
