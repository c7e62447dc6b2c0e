// The reasons why a valid schedule may not run as intended. `schedule` warns of them, and `nextTimes` can reject them.
import { InvalidArgumentError } from '../../core/errors.js'
import { type CronObject, isCron, sharedCron } from './cron.js'
import { dialectProblem } from './cron-pattern.js'
import type { NextTime, Schedule } from './times.js'
import { timezoneProblem } from './zones.js'

export interface Doubt {
  /** The argument or field that is to blame, and its value. */
  readonly option: 'cron' | 'timezone' | 'when'
  readonly value: unknown
  readonly problem: string
}

/** `when` must be valid. */
export function doubtsOf(when: Schedule, nowMs: number): Doubt[] {
  const doubts = (
    option: Doubt['option'],
    value: unknown,
    problems: readonly (string | false | undefined)[],
  ): Doubt[] => problems.filter((problem) => typeof problem === 'string').map((problem) => ({ option, value, problem }))
  if (isCron(when)) {
    const { pattern, timezone, next, problems } = sharedCron(when)
    return [
      ...doubts('cron', pattern, [neverProblem(next, timezone, nowMs), ...problems]),
      ...doubts('timezone', timezone, [timezoneProblem(timezone)]),
    ]
  }
  const cron: CronObject = Object(when)
  const timezone = cron.options?.timezone
  return [
    ...doubts('when', when, problemsOfCronObject(cron)),
    ...doubts('timezone', timezone, [timezoneProblem(timezone)]),
  ]
}

/** Throws for a pattern that has no further time in its zone. `schedule` only warns, because programs may have one. */
export function checkMatches(when: Schedule, nowMs: number): void {
  if (!isCron(when)) return
  const { pattern, timezone, next } = sharedCron(when)
  const problem = neverProblem(next, timezone, nowMs)
  if (problem !== undefined) throw new InvalidArgumentError('cron', pattern, `is invalid: ${problem}`)
}

/** A valid pattern matches some date in UTC, so only its zone can leave it without times. */
export function neverProblem(next: NextTime, timezone: string, nowMs: number): string | undefined {
  if (next(nowMs) !== Number.POSITIVE_INFINITY) return undefined
  return `no date matches the pattern in ${timezone}, because daylight saving skips all its times`
}

/** For a `Cron` object that the application made, lists the reasons why it may not run as intended. */
function problemsOfCronObject(cron: CronObject): (string | false | undefined)[] {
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
  ]
}
