// Finds mistakes in the text of a cron pattern. Each function returns the problem in words, or undefined.
import { Cron } from 'croner'

const NICKNAMES = /^@(yearly|annually|monthly|weekly|daily|midnight|hourly)$/i
const FORMS = 'or a list, range or step of those'
/** What each of the six fields accepts. */
const RULES = [
  `the second must be from 0 to 59, ${FORMS}`,
  `the minute must be from 0 to 59, ${FORMS}`,
  `the hour must be from 0 to 23, ${FORMS}`,
  `the day of the month must be from 1 to 31, ${FORMS}, or a form such as L, LW or 15W`,
  `the month must be from 1 to 12, ${FORMS}`,
  `the weekday must be from 0 to 7, ${FORMS}, or a form such as 5L, or 5#1 to 5#5`,
]

const AWS =
  'AWS reads its six fields as minute to year, but in Holdfast the first of six fields is seconds. Remove the year, and replace ? with *'

/** Returns six fields, with the seconds first, or undefined if the pattern has neither five nor six. */
function fieldsOf(pattern: string): string[] | undefined {
  const fields = pattern.trim().toLowerCase().split(/\s+/)
  if (fields.length === 5) return ['0', ...fields]
  return fields.length === 6 ? fields : undefined
}

/**
 * Recognizes a pattern from AWS, which requires `?` in the third or fifth of six fields. No other dialect has `?`
 * there.
 */
function isFromAws(pattern: string): boolean {
  const fields = pattern.trim().split(/\s+/)
  return fields.length === 6 && (fields[2] === '?' || fields[4] === '?')
}

/** Describes a syntax error. The result is the second half of an error message: "must have…" or "is invalid…". */
export function syntaxProblem(pattern: string): string | undefined {
  if (NICKNAMES.test(pattern)) return undefined
  const fields = fieldsOf(pattern)
  if (fields === undefined) return 'must have five or six fields, as in "0 3 * * *", or be a name such as @daily'
  const cron = cronOf(fields)
  if (cron !== undefined) return cron.nextRun(new Date(0)) === null ? 'is invalid: no date matches it' : undefined
  const wrong = fields.findIndex((_, tried) => !cronOf(fields.map((field, index) => (index === tried ? field : '*'))))
  return `is invalid: ${isFromAws(pattern) ? AWS : (RULES[wrong] ?? 'its fields contradict each other')}`
}

/** Returns undefined if croner rejects the fields, or if it would take them for a date because of a colon. */
function cronOf(fields: readonly string[]): Cron | undefined {
  const pattern = fields.join(' ')
  try {
    return pattern.includes(':') ? undefined : new Cron(pattern, { utcOffset: 0, sloppyRanges: true })
  } catch {
    return undefined
  }
}

/**
 * Detects a valid pattern that was probably copied from AWS, Quartz or crontab, and would run at different times here.
 */
export function dialectProblem(pattern: string): string | undefined {
  if (isFromAws(pattern)) return AWS
  const [, , , day = '*', , weekday = '*'] = fieldsOf(pattern) ?? []
  const hasSeconds = pattern.trim().split(/\s+/).length === 6
  if (hasSeconds && day === '?' && /(^|[,-])\d/.test(weekday))
    return 'Quartz counts weekdays from Sunday as 1, but in Holdfast Monday is 1. Write names such as MON'
  const areBothRestricted = [day, weekday].every((field) => !/^[*?]$/.test(field)) && !weekday.startsWith('+')
  if (areBothRestricted && [day, weekday].some((field) => field.startsWith('*')))
    return 'crontab requires both the day and the weekday to match, but Holdfast requires only one. Put + before the weekday'
  return undefined
}
