// The job of `holdfast run` runs in one process at a time. The CLI explains each failure, and otherwise prints nothing.
import { expect } from 'vitest'
import { EXIT } from '../../../src/cli/exit.js'
import type { EventName, Feature } from '../feature.js'

/** Events in which the store fails, so that the CLI may stop its job or fail to start it. */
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
      // Two jobs overlap if one with a higher token had already replied, or if two processes have the same token.
      const overlapping = responses.find(
        ({ token, atMs, process }) =>
          (token > response.token && atMs < response.startMs) ||
          (token === response.token && process !== response.process),
      )
      expect(overlapping, `two jobs at once, one of them ${JSON.stringify(response)}`).toBeUndefined()
    }

    const exits = lines.filter(({ type }) => type === 'ended')
    for (const { code, signal, stderr } of exits) {
      const isCleanExit = code === EXIT.ok || code === SIGTERM_EXIT_CODE || signal === 'SIGTERM'
      if (!hasStalled && !OUTAGE_EVENTS.includes(event)) {
        expect({ isCleanExit, stderr }).toEqual({ isCleanExit: true, stderr: '' })
      } else if (!isCleanExit) {
        // 69 is `EXIT.unavailable`, and 79 is `EXIT.lost`.
        expect(`${code} ${stderr}`).toMatch(/^(69|79) holdfast: \S/)
      }
    }

    if (event === 'server-restart') expect(exits.map(({ code }) => code)).toContain(EXIT.lost)
  },

  warnings: () => ({}),
} satisfies Feature
