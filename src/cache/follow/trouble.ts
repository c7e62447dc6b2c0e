// The two kinds of trouble of a follower: it has missed changes, or it cannot read them.
import type { Events } from '../../core/events.js'
import type { CacheEvent } from '../types.js'

/** `namespaces` is given if only those were cleared. */
export function reportLost(
  events: Events<CacheEvent>,
  tables: readonly string[],
  cause: unknown,
  namespaces?: readonly string[],
): void {
  const cleared = namespaces?.map((name) => `the namespace "${name}"`).join(' and ') ?? 'the cache'
  events.report(
    { type: 'changes-lost', cause },
    {
      code: 'HOLDFAST_CHANGES_LOST',
      key: tables.join(),
      summary: `${cleared} ${(namespaces?.length ?? 1) > 1 ? 'were' : 'was'} cleared, because changes of ${tables.join(', ')} may have been missed`,
      cause,
      nextStep: 'After a migration or a restore, nothing is left to do. If this repeats, fix the cause',
    },
  )
}

export function reportFailure(events: Events<CacheEvent>, tables: readonly string[], cause: unknown): void {
  events.report(
    { type: 'follow-failed', cause },
    {
      code: 'HOLDFAST_FOLLOW_FAILING',
      key: tables.join(),
      summary: `changes of ${tables.join(', ')} do not reach the cache`,
      cause,
      nextStep: 'Fix the cause. A follower of a database keeps trying; an iterable needs a new call of follow',
    },
  )
}
