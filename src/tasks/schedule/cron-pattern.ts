// Finds mistakes in the text of a cron pattern. Each function returns the problem in words, or undefined.
import {
  DAY,
  type DayTest,
  dayTestOf,
  type Field,
  HOUR,
  MINUTE,
  MONTH,
  SECOND,
  valuesOf,
  WEEKDAY,
  weekdayTestOf,
} from './cron-fields.js'

const NICKNAMES = /^@(yearly|annually|monthly|weekly|daily|midnight|hourly)$/i
const DAYS_IN_MONTH = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]

const AWS =
  'AWS reads its six fields as minute to year, but here the first is the second. Leave out the year, and write * for ?'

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
  const [second = '', minute = '', hour = '', day = '', month = '', weekday = ''] = fields
  const invalid = ({ name, min, max, extensions }: Field): string => {
    const rule = `the ${name} must be from ${min} to ${max}, or a list, range or step of those`
    return `is invalid: ${isFromAws(pattern) ? AWS : rule + (extensions === undefined ? '' : `, or a form such as ${extensions}`)}`
  }
  const [isDay, months, isWeekday] = [dayTestOf(day), valuesOf(month, MONTH), weekdayTestOf(weekday)]
  if (valuesOf(second, SECOND) === undefined) return invalid(SECOND)
  if (valuesOf(minute, MINUTE) === undefined) return invalid(MINUTE)
  if (valuesOf(hour, HOUR) === undefined) return invalid(HOUR)
  if (isDay === undefined) return invalid(DAY)
  if (months === undefined) return invalid(MONTH)
  if (isWeekday === undefined) return invalid(WEEKDAY)
  // Reject a pattern that matches no date, such as February 30. Normally a date matches if either its day or its
  // weekday matches. The weekday field alone then guarantees that some date matches: even February has a fifth Friday
  // (`5#5`) in some years. But if the weekday is a wildcard or starts with `+`, both fields must match. Only that case
  // needs a search for a date.
  const mustBothMatch = /^(\+|[*?](,|$))/.test(weekday)
  const hasDate = !mustBothMatch || hasDay(months, (date) => isDay(date) && isWeekday(date))
  return hasDate ? undefined : 'is invalid: no date matches it'
}

/** Tries every day of these months, for each length that they can have and each weekday that they can begin on. */
function hasDay(months: readonly number[], test: DayTest): boolean {
  const lengths = new Set(months.flatMap((month) => (month === 2 ? [28, 29] : (DAYS_IN_MONTH[month - 1] ?? []))))
  for (const lastDay of lengths)
    for (let firstWeekday = 0; firstWeekday < 7; firstWeekday++)
      for (let day = 1; day <= lastDay; day++) if (test({ day, lastDay, firstWeekday })) return true
  return false
}

/**
 * Detects a valid pattern that was probably copied from AWS, Quartz or crontab, and would run at different times here.
 */
export function dialectProblem(pattern: string): string | undefined {
  if (isFromAws(pattern)) return AWS
  const [, , , day = '*', , weekday = '*'] = fieldsOf(pattern) ?? []
  const hasSeconds = pattern.trim().split(/\s+/).length === 6
  if (hasSeconds && day === '?' && /(^|[,-])\d/.test(weekday))
    return 'Quartz counts weekdays from Sunday as 1, but here Monday is 1. Write names such as MON'
  const areBothRestricted = [day, weekday].every((field) => !/^[*?]$/.test(field)) && !weekday.startsWith('+')
  if (areBothRestricted && [day, weekday].some((field) => field.startsWith('*')))
    return 'crontab requires both its day and its weekday to match, but here one is enough. Put + before the weekday'
  return undefined
}
