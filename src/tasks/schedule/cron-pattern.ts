// Finds mistakes in the text of a cron pattern. Each function returns the problem in words, or undefined.

const NICKNAMES = /^@(yearly|annually|monthly|weekly|daily|midnight|hourly)$/i
const MONTHS = ['jan', 'feb', 'mar', 'apr', 'may', 'jun', 'jul', 'aug', 'sep', 'oct', 'nov', 'dec']
const WEEKDAYS = ['sun', 'mon', 'tue', 'wed', 'thu', 'fri', 'sat']
const DAYS_IN_MONTH = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]

interface Field {
  readonly name: string
  readonly min: number
  readonly max: number
  /** The names of the values, from `min` on. */
  readonly names?: readonly string[]
  /** croner's extensions, such as `L` for the last day. croner checks them itself. */
  readonly extensions?: RegExp
}

const DAY: Field = { name: 'day of the month', min: 1, max: 31, extensions: /[lw]/ }
const MONTH: Field = { name: 'month', min: 1, max: 12, names: MONTHS }
const FIELDS: readonly Field[] = [
  { name: 'second', min: 0, max: 59 },
  { name: 'minute', min: 0, max: 59 },
  { name: 'hour', min: 0, max: 23 },
  DAY,
  MONTH,
  { name: 'weekday', min: 0, max: 7, names: WEEKDAYS, extensions: /[l#+]/ },
]

const AWS =
  'AWS reads its six fields as minute to year, but here the first is the second. Leave out the year, and write * for ?'

/** Returns six fields, with the seconds first, or undefined if the pattern has neither five nor six. */
function fieldsOf(pattern: string): string[] | undefined {
  const fields = pattern.trim().toLowerCase().split(/\s+/)
  if (fields.length === 5) return ['0', ...fields]
  return fields.length === 6 ? fields : undefined
}

/** AWS requires `?` in its third or fifth field, where no other dialect has one. */
function isFromAws(pattern: string): boolean {
  const fields = pattern.trim().split(/\s+/)
  return fields.length === 6 && (fields[2] === '?' || fields[4] === '?')
}

/** Returns the lowest value of each item of the list, or undefined if the field is invalid. */
function lowestValues(text: string, { min, max, names }: Field): number[] | undefined {
  const numberOf = (word: string): number =>
    /^\d+$/.test(word) ? Number(word) : names?.includes(word) ? names.indexOf(word) + min : Number.NaN
  const values: number[] = []
  for (const item of text.split(',')) {
    const [, range, step = '1'] = /^([^/]*)(?:\/(\d+))?$/.exec(item) ?? []
    if (range === undefined || item === '' || Number(step) < 1 || Number(step) > max - min + 1) return undefined
    const [from = min, to = from, ...more] = /^[*?]?$/.test(range) ? [] : range.split('-').map(numberOf)
    const end = range.endsWith('-sun') ? max : to
    if (!(min <= from && from <= end && end <= max) || more.length > 0) return undefined
    values.push(from)
  }
  return values
}

/** The result continues a sentence whose subject is the pattern. */
export function syntaxProblem(pattern: string): string | undefined {
  if (NICKNAMES.test(pattern)) return undefined
  const fields = fieldsOf(pattern)
  if (fields === undefined) return 'must have five or six fields, as in "0 3 * * *", or be a name such as @daily'
  for (const [i, field] of FIELDS.entries()) {
    const text = fields[i] ?? ''
    if (field.extensions?.test(text) === true || lowestValues(text, field) !== undefined) continue
    const rule = `the ${field.name} must be from ${field.min} to ${field.max}, or a list, range or step of those`
    return `is invalid: ${isFromAws(pattern) ? AWS : rule}`
  }
  const [, , , day = '', month = '', weekday = ''] = fields
  // A range or step of months always has a month of 31 days, or is left to croner.
  if (!/^[*?]$/.test(weekday) || /[*?/-]/.test(month)) return undefined
  const longest = Math.max(...(lowestValues(month, MONTH) ?? []).map((number) => DAYS_IN_MONTH[number - 1] ?? 0))
  return lowestValues(day, DAY)?.every((first) => first > longest) ? 'is invalid: no date matches it' : undefined
}

/** Finds a pattern that is valid here, but has other times in the system that it was probably copied from. */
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
