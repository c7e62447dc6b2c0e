// Cron patterns and their time zones. The library croner parses the patterns and computes their times.
import { Cron } from 'croner'
import { BoundedMap } from '../../core/bounded-map.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { getOrInsert } from '../../core/maps.js'
import { checkOptions } from '../../core/options.js'
import { dialectProblem, foreignProblem, springProblem, syntaxProblem } from './cron-pattern.js'
import { type CronSchedule, type NextTime, nextTimeOf, type Schedule, type Timetable } from './times.js'

const ZONE_RULE = 'must be a name such as Europe/Berlin or UTC'
const SHARED_MAX = 1_000
/** Schedules ask for the times after their last run and after the present. Their last runs can differ. */
const GAPS_MAX = 8

/** A checked pattern without its `CRON_TZ=` prefix. */
export interface ParsedCron {
  readonly pattern: string
  readonly timezone: string
}

export const isCron = (when: Schedule): when is string | CronSchedule =>
  typeof when === 'string' || ('cron' in Object(when) && !('nextRun' in Object(when)))

/** What all schedules with one pattern and zone have in common. */
export interface SharedCron extends ParsedCron {
  readonly next: NextTime
  /** The reasons why the pattern or zone may not mean what its author expects. */
  readonly problems: readonly string[]
}

const shared = new BoundedMap<SharedCron>(SHARED_MAX)

/** Like `parseCron`. Tenants tend to choose the same patterns, so equal ones share their checks and computed times. */
export function sharedCron(when: string | CronSchedule): SharedCron {
  const { pattern, timezone } = splitCron(when)
  // A valid zone has no space, so the key is unambiguous.
  checkTimezone(timezone)
  return getOrInsert(shared, `${timezone} ${pattern}`, () => ({
    pattern,
    timezone,
    next: nextTimeOf(timetableOf(parseCron(when))),
    problems: [springProblem(pattern), timezoneProblem(timezone)].filter((problem) => problem !== undefined),
  }))
}

/** Throws if the pattern is invalid, if it matches no date, or if other dialects of cron read it differently. */
export function parseCron(when: string | CronSchedule): ParsedCron {
  const parsed = parseCronSyntax(when)
  const problem = foreignProblem(parsed.pattern)
  if (problem !== undefined) throw new InvalidArgumentError('cron', parsed.pattern, `is ambiguous: ${problem}`)
  return parsed
}

/** Like `parseCron`, but accepts a pattern that other dialects read differently. */
export function parseCronSyntax(when: string | CronSchedule): ParsedCron {
  const parsed = splitCron(when)
  checkTimezone(parsed.timezone)
  const problem = syntaxProblem(parsed.pattern)
  if (problem !== undefined)
    throw new InvalidArgumentError('cron', typeof when === 'string' ? when : when.cron, problem)
  return parsed
}

/** Separates the pattern from the time zone, without the slow checks of either. */
export function splitCron(when: string | CronSchedule): ParsedCron {
  const given: CronSchedule = typeof when === 'string' ? { cron: when } : when
  checkOptions(given, ['cron', 'timezone'])
  if (typeof given.cron !== 'string') throw new InvalidArgumentError('cron', given.cron, 'must be a string')
  const [, prefixed, pattern = ''] = /^(?:(?:CRON_)?TZ=(\S+)\s)?(.*)$/s.exec(given.cron.trim()) ?? []
  // A database row without a time zone has null here.
  const zone = given.timezone ?? prefixed ?? 'UTC'
  const timezone = typeof zone === 'string' ? zone.trim() : zone
  if (timezone === '') throw new InvalidArgumentError('timezone', zone, `${ZONE_RULE}. For no time zone, use null`)
  if (prefixed !== undefined && prefixed !== timezone)
    throw new InvalidArgumentError('timezone', timezone, `must match the pattern's CRON_TZ=${prefixed}`)
  return { pattern: pattern.trim(), timezone }
}

/**
 * Builds the timetable of a pattern. Daylight saving is handled as in crontab: a job with a fixed
 * time, such as 02:30, runs exactly once even on a day when that hour is skipped or repeated.
 *
 * A `Cron` occupies 80 kB, so each computation makes its own, and the latest results are kept instead.
 */
export function timetableOf({ pattern, timezone }: ParsedCron): Timetable & ParsedCron {
  let gaps: { readonly fromMs: number; readonly nextMs: number }[] = []
  const nextRun = (after: Date): Date | null => {
    const afterMs = after.getTime()
    const known = gaps.find(({ fromMs, nextMs }) => fromMs <= afterMs && afterMs < nextMs)
    if (known !== undefined) return new Date(known.nextMs)
    const next = new Cron(pattern, { timezone, sloppyRanges: true, fixedTimeRule: 'no-wildcard' }).nextRun(after)
    if (next === null) return null
    const nextMs = next.getTime()
    gaps = [{ fromMs: afterMs, nextMs }, ...gaps.filter((gap) => gap.nextMs !== nextMs)].slice(0, GAPS_MAX)
    return next
  }
  return { pattern, timezone, nextRun }
}

/** The parts of croner's `Cron` object that expose its pattern and options. */
export interface CronObject extends Partial<Timetable> {
  getPattern?(): string | undefined
  readonly options?: Readonly<Record<string, unknown>>
}

/** Lists the reasons why a valid schedule may not run as intended. */
export function problemsOf(when: Schedule): readonly string[] {
  if (isCron(when)) return sharedCron(when).problems
  const timezone = (Object(when) as CronObject).options?.timezone
  return [...problemsOfCronObject(when), timezoneProblem(timezone)].filter((problem) => problem !== undefined)
}

/** Names of three letters that mean what their users expect. */
const UNAMBIGUOUS_ZONES = /^(UTC|UCT|GMT|[CEMW]ET|PRC|RO[CK])$/i

/** Detects an abbreviation that the runtime takes for one particular place: `BST` is Bangladesh, not Britain. */
export function timezoneProblem(timeZone: unknown): string | undefined {
  if (typeof timeZone !== 'string' || !/^[a-z]{3}$/i.test(timeZone)) return undefined
  if (UNAMBIGUOUS_ZONES.test(timeZone) || !isTimezone(timeZone)) return undefined
  const zone = new Intl.DateTimeFormat('en', { timeZone }).resolvedOptions().timeZone
  const meaning = zone.includes('/') ? zone : 'a zone without daylight saving'
  return `the time zone ${timeZone} stands for ${meaning}. Use the name of a place instead, such as Europe/London`
}

/** For a `Cron` object that the application made, lists the reasons why it may not run as intended. */
function problemsOfCronObject(when: Schedule): string[] {
  const cron: CronObject = Object(when)
  const pattern = cron.getPattern?.()
  if (typeof pattern !== 'string' || cron.options === undefined) return []
  const { paused, maxRuns, timezone, fixedTimeRule, alternativeWeekdays, domAndDow } = cron.options
  const [minute = '', hour = ''] = pattern.trim().split(/\s+/).slice(0, 6).slice(-5)
  const listsNightHour = /^[\d,-]+$/.test(minute + hour) && /[,-]/.test(minute + hour) && /\b0?[0-3]\b/.test(hour)
  const hasDaylightSaving = timezone !== 'UTC' && cron.options.utcOffset === undefined
  return [
    (paused === true || Number.isFinite(maxRuns)) && "croner's options paused and maxRuns have no effect here",
    cron.nextRun?.(new Date(0)) === null && `no date matches "${pattern}"`,
    alternativeWeekdays !== true && domAndDow !== true && dialectProblem(pattern),
    listsNightHour &&
      hasDaylightSaving &&
      fixedTimeRule !== 'no-wildcard' &&
      'daylight saving can repeat or skip one of its times: pass { cron, timezone } instead of a Cron',
  ].filter((problem) => typeof problem === 'string')
}

/** An `Intl.DateTimeFormat` is slow to create, so each name is checked once. */
const knownZones = new Set<string>()

function checkTimezone(timezone: string): void {
  if (!isTimezone(timezone)) throw new InvalidArgumentError('timezone', timezone, ZONE_RULE)
}

function isTimezone(timeZone: string): boolean {
  if (typeof timeZone !== 'string') return false
  try {
    if (!knownZones.has(timeZone) && new Intl.DateTimeFormat('en', { timeZone })) knownZones.add(timeZone)
    return true
  } catch {
    return false
  }
}
