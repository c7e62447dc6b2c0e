// `nextTimes`: the times of a schedule, without starting it.
import { checkInteger } from '../../core/checks.js'
import { systemClock } from '../../core/clock.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { checkOptions } from '../../core/options.js'
import { COLUMNS, type Columns, timeOf, timingOfColumns } from './columns.js'
import type { IntervalEntry, ScheduleEntry } from './each/types.js'
import { timingOf } from './settings.js'
import { type Schedule, timesBetween } from './times.js'

const COUNT_MAX = 1_000

/** Options of `nextTimes`. */
export interface NextTimesOptions {
  /** How many times to return, up to 1,000. Default 1. */
  count?: number | undefined
  /** Only later times are returned. Default: the present. */
  after?: Date | undefined
}

/**
 * Returns the next times of a schedule, or fewer if it ends. Use it to check and preview a pattern that a user has typed.
 * It also takes the columns of a row of `scheduleEach`, without the `id`.
 *
 * @throws `InvalidArgumentError` for a pattern or time zone that `schedule` would reject, with the same message.
 * @example
 * ```ts
 * const [first, second, third] = nextTimes({ cron: '0 3 * * MON', timezone: 'Europe/Berlin' }, { count: 3 })
 * ```
 */
export function nextTimes(
  when: Schedule | Omit<ScheduleEntry, 'id'> | Omit<IntervalEntry, 'id'>,
  options: NextTimesOptions = {},
): Date[] {
  if (isColumns(when)) checkOptions(when, COLUMNS)
  const { next } = isColumns(when) ? timingOfColumns(when) : timingOf(when)
  checkOptions(options, ['count', 'after'])
  const { count = 1, after = new Date(systemClock.wallMs()) } = options
  checkInteger('count', count, { min: 1, max: COUNT_MAX })
  const afterMs = timeOf(after)
  if (afterMs === undefined) throw new InvalidArgumentError('after', after, 'must be a valid Date')
  return timesBetween(next, afterMs, Number.MAX_SAFE_INTEGER, count).map((time) => new Date(time))
}

const isColumns = (when: Schedule | Columns): when is Columns =>
  !('nextRun' in Object(when)) && COLUMNS.some((name) => name in Object(when))
