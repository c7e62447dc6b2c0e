// Finds the next time at which a cron pattern matches in a time zone, across daylight saving changes.
//
// The croner package gives the same results with its `timezone` option, but it tries each second of an hour that
// daylight saving skips, for 400 years: `* * 2 * 3 0L` in Europe/Berlin blocks for 44 s. So croner only finds the
// matching local times, and this file converts them to UTC (local time = UTC + offset).
import { Cron, CronPattern } from 'croner'
import { findOffsetChange, type OffsetChange } from './zones.js'

const DAY_MS = 86_400_000
/** The rarest dates, such as a Monday on 29 February, are at most 40 years apart. */
const SEARCH_HORIZON_MS = 41 * 365 * DAY_MS
/** croner searches the years 1 to 9999. The margin of a day allows for any zone's offset. */
const CRONER_TIME_MS_MIN = Date.parse('0000-12-31T00:00Z')
const CRONER_TIME_MS_MAX = Date.UTC(10_000, 0, 2)

/** A pattern without a zone. Its local times are numbers, as if they were in UTC. */
interface LocalPattern {
  /** The first matching local time after `localMs`, or Infinity. */
  next(localMs: number): number
  /** Whether the second, minute and hour have neither a `*` nor a step. */
  isFixedTime(): boolean
}

/**
 * Returns the first time after `afterMs`, or Infinity if there is none. The pattern must match some date in UTC.
 *
 * A `Cron` occupies 80 kB, so it is created for each search rather than kept.
 */
export function nextCronTime(pattern: string, timezone: string, afterMs: number): number {
  const cron = new Cron(pattern, { utcOffset: 0, sloppyRanges: true })
  const localPattern: LocalPattern = {
    next: (localMs) => cron.nextRun(new Date(localMs))?.getTime() ?? Number.POSITIVE_INFINITY,
    isFixedTime: () =>
      new CronPattern(pattern, undefined, { sloppyRanges: true, fixedTimeRule: 'no-wildcard' }).isFixedTime,
  }

  // Search a few days at a time, so that each window contains at most one change of the zone's offset.
  const startMs = Math.max(afterMs, CRONER_TIME_MS_MIN)
  for (let fromMs = startMs; fromMs < Math.min(startMs + SEARCH_HORIZON_MS, CRONER_TIME_MS_MAX);) {
    // The window includes the previous day, because `fromMs` can lie in an hour that a recent change repeats.
    const untilMs = fromMs + 3 * DAY_MS
    const matchAtMs = nextMatchAroundChange(findOffsetChange(timezone, fromMs - DAY_MS, untilMs), localPattern, fromMs)
    if (matchAtMs <= untilMs) return matchAtMs

    // The match is beyond the window, where the zone may have another offset. Search again from shortly before it.
    fromMs = Math.max(untilMs, matchAtMs - 2 * DAY_MS)
  }
  return Number.POSITIVE_INFINITY
}

/**
 * The first match after `afterMs`, assuming that the given offset change is the zone's only one. As in crontab, a fixed
 * time such as 02:30 runs once even on a day that skips or repeats it. Any other pattern follows the local clock.
 */
function nextMatchAroundChange(
  { atMs: changeAtMs, oldOffsetMs, newOffsetMs }: OffsetChange,
  localPattern: LocalPattern,
  afterMs: number,
): number {
  if (afterMs < changeAtMs) {
    const matchAtMs = localPattern.next(afterMs + oldOffsetMs) - oldOffsetMs
    if (matchAtMs < changeAtMs) return matchAtMs
  }

  // The local clock jumps, for example from 02:00 to 03:00 in spring, or from 03:00 to 02:00 in autumn.
  const [jumpFromLocalMs, jumpToLocalMs] = [changeAtMs + oldOffsetMs, changeAtMs + newOffsetMs]
  const isFixedTime = oldOffsetMs !== newOffsetMs && localPattern.isFixedTime()
  if (isFixedTime && afterMs < changeAtMs) {
    // A skipped time runs at the jump, unless that would move it to the next day. So where the skipped hour is the last
    // of the day, as in America/Nuuk, its jobs do not run.
    const skippedFromLocalMs = Math.max(jumpFromLocalMs, Math.floor(jumpToLocalMs / DAY_MS) * DAY_MS)
    if (localPattern.next(skippedFromLocalMs - 1) < jumpToLocalMs) return changeAtMs
  }

  // After a backward jump, a fixed time must not match again in the repeated hour. The `- 1` makes the bound inclusive.
  const resumeAtLocalMs = isFixedTime ? Math.max(jumpFromLocalMs, jumpToLocalMs) : jumpToLocalMs
  return localPattern.next(Math.max(afterMs + newOffsetMs, resumeAtLocalMs - 1)) - newOffsetMs
}
