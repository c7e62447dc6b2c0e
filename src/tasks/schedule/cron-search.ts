// Finds the next time of a cron pattern in a time zone. Croner finds the matching local times, and this file converts
// them. With its own option `timezone`, croner gives the same times, but tries each second of an hour that daylight
// saving skips, for 400 years: `* * 2 * 3 0L` in Europe/Berlin then blocks for 44 s.
import { Cron, CronPattern } from 'croner'
import { findOffsetChange, type OffsetChange } from './zones.js'

const DAY_MS = 86_400_000
/** The rarest dates, such as a Monday on 29 February, are at most 40 years apart. */
const HORIZON_MS = 41 * 365 * DAY_MS
/** The earliest valid `Date`. */
const START_MS = -8.64e15
/** Croner has no later times. */
const END_MS = Date.UTC(10_000, 0, 2)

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
 * A `Cron` occupies 80 kB, so each search makes its own.
 */
export function nextCronTime(pattern: string, timezone: string, afterMs: number): number {
  const cron = new Cron(pattern, { utcOffset: 0, sloppyRanges: true })
  const local: LocalPattern = {
    next: (localMs) => cron.nextRun(new Date(localMs))?.getTime() ?? Number.POSITIVE_INFINITY,
    isFixedTime: () =>
      new CronPattern(pattern, undefined, { sloppyRanges: true, fixedTimeRule: 'no-wildcard' }).isFixedTime,
  }
  for (let fromMs = afterMs; fromMs < Math.min(afterMs + HORIZON_MS, END_MS); ) {
    // A change of the previous day counts too, because `fromMs` can lie in the hour that it repeats.
    const untilMs = fromMs + 3 * DAY_MS
    const time = nextAround(findOffsetChange(timezone, Math.max(fromMs - DAY_MS, START_MS), untilMs), local, fromMs)
    if (time <= untilMs) return time
    // By then the zone may have another offset, so search again from shortly before that time.
    fromMs = Math.max(untilMs, time - 2 * DAY_MS)
  }
  return Number.POSITIVE_INFINITY
}

/**
 * The first time after `afterMs`, if `change` is the zone's only one. As in crontab, a fixed time such as 02:30 runs
 * once even on a day that skips or repeats it. Any other pattern follows the local clock.
 */
function nextAround(
  { atMs, oldOffsetMs: oldMs, newOffsetMs: newMs }: OffsetChange,
  local: LocalPattern,
  afterMs: number,
): number {
  if (afterMs < atMs) {
    const time = local.next(afterMs + oldMs) - oldMs
    if (time < atMs) return time
  }
  // The local clock jumps from the first of these times to the second.
  const [leftMs, reachedMs] = [atMs + oldMs, atMs + newMs]
  const isFixedTime = oldMs !== newMs && local.isFixedTime()
  if (isFixedTime && afterMs < atMs) {
    // A skipped time runs at the jump, unless that would move it to the next day. So where the skipped hour is the last
    // of the day, as in America/Nuuk, its jobs do not run.
    const skippedFromMs = Math.max(leftMs, Math.floor(reachedMs / DAY_MS) * DAY_MS)
    if (local.next(skippedFromMs - 1) < reachedMs) return atMs
  }
  const resumesMs = isFixedTime ? Math.max(leftMs, reachedMs) : reachedMs
  return local.next(Math.max(afterMs + newMs, resumesMs - 1)) - newMs
}
