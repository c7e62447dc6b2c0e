// Checks a cron pattern and its time zone, and gives equal patterns one timetable.
import { BoundedMap } from '../../core/bounded-map.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { getOrInsert } from '../../core/maps.js'
import { checkOptions } from '../../core/options.js'
import {
  findDialectAmbiguity,
  findInvisibleCharProblem,
  findLikelyMistakes,
  findSyntaxProblem,
} from './cron-pattern.js'
import { nextCronTime } from './cron-search.js'
import { type CronSchedule, createNextTimeFn, type NextTimeFn, type Schedule, type Timetable } from './times.js'
import { isTimezone } from './zones.js'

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
export interface CompiledCron extends ParsedCron {
  readonly next: NextTimeFn
  /** The reasons why the pattern may not mean what its author expects. */
  readonly likelyMistakes: readonly string[]
}

const shared = new BoundedMap<CompiledCron>(SHARED_MAX)

/** Like `parseCron`. Tenants tend to choose the same patterns, so equal ones share their checks and computed times. */
export function compileCron(when: string | CronSchedule): CompiledCron {
  const { pattern, timezone } = splitCron(when)
  // A valid zone has no space, so the key is unambiguous.
  checkTimezone(timezone)
  return getOrInsert(shared, `${timezone} ${pattern}`, () => ({
    pattern,
    timezone,
    next: createNextTimeFn(createCronTimetable(parseCron(when))),
    likelyMistakes: findLikelyMistakes(pattern),
  }))
}

/** Throws if the pattern is invalid, if it matches no date, or if other dialects of cron read it differently. */
export function parseCron(when: string | CronSchedule): ParsedCron {
  const parsed = parseCronSyntax(when)
  const problem = findDialectAmbiguity(parsed.pattern)
  if (problem !== undefined) throw new InvalidArgumentError('cron', parsed.pattern, `is ambiguous: ${problem}`)
  return parsed
}

/** Like `parseCron`, but accepts a pattern that other dialects read differently. */
export function parseCronSyntax(when: string | CronSchedule): ParsedCron {
  const parsed = splitCron(when)
  checkTimezone(parsed.timezone)
  const problem = findSyntaxProblem(parsed.pattern)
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

/** Builds the timetable of a checked pattern. It keeps its latest results, each with the span in which it holds. */
export function createCronTimetable({ pattern, timezone }: ParsedCron): Timetable & ParsedCron {
  let gaps: { readonly fromMs: number; readonly nextMs: number }[] = []
  const nextRun = (after: Date): Date | null => {
    const afterMs = after.getTime()
    const known = gaps.find(({ fromMs, nextMs }) => fromMs <= afterMs && afterMs < nextMs)
    const nextMs = known?.nextMs ?? nextCronTime(pattern, timezone, afterMs)
    if (known === undefined)
      gaps = [{ fromMs: afterMs, nextMs }, ...gaps.filter((gap) => gap.nextMs !== nextMs)].slice(0, GAPS_MAX)
    return nextMs === Number.POSITIVE_INFINITY ? null : new Date(nextMs)
  }
  return { pattern, timezone, nextRun }
}

/** The parts of croner's `Cron` object that expose its pattern and options. */
export interface CronerInstance extends Partial<Timetable> {
  getPattern?(): string | undefined
  readonly options?: Readonly<Record<string, unknown>>
}

function checkTimezone(timezone: string): void {
  if (!isTimezone(timezone))
    throw new InvalidArgumentError('timezone', timezone, findInvisibleCharProblem(timezone) ?? ZONE_RULE)
}
