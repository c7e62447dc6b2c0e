// Says which events mean trouble. `holdfast.troubles` counts them by type.
import type { CacheEvent } from '../cache/types.js'
import type { LeaseEvent } from '../core/events.js'

/** The compiler rejects this table if an event is missing, so every new event gets a counter that starts at 0. */
const IS_TROUBLE: Record<LeaseEvent['type'] | CacheEvent['type'], boolean> = {
  acquired: false,
  waiting: false,
  renewed: false,
  released: false,
  'store-up': false,
  'renewal-failed': true,
  'release-failed': true,
  lost: true,
  'withdrawal-pending': true,
  'withdrawal-failed': true,
  'watch-failed': true,
  'store-failing': true,
  'callback-failed': true,
  'work-failed': true,
  'work-overdue': true,
  'run-skipped': true,
  'run-interrupted': true,
  'run-given-up': true,
  'schedule-misconfigured': true,
  'clock-skew': true,
  'move-blocked': true,
  'call-blocked': true,
  'store-down': true,
  'store-full': true,
  'invalidation-delayed': true,
  'invalidations-lost': true,
  'load-failed': true,
  'save-failed': true,
  'follow-failed': true,
  'changes-lost': true,
  'not-cacheable': true,
  'stale-entry': true,
  'large-value': true,
}

/** A fence throws an error and emits no event. Its rejected writes are counted under this type. */
export const WRITE_REJECTED = 'write-rejected'

export const TROUBLES: ReadonlySet<string> = new Set([
  ...Object.entries(IS_TROUBLE).flatMap(([type, isTrouble]) => (isTrouble ? [type] : [])),
  WRITE_REJECTED,
])
