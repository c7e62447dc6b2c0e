// Parses the fields of a cron pattern as the library croner does. Each parser returns undefined for an invalid field.

export interface Field {
  readonly name: string
  readonly min: number
  readonly max: number
  /** The highest value that an open range, such as `*` or `3/2`, reaches. Default `max`. */
  readonly last?: number
  /** Names for the values, such as `jan`. The first name stands for `min`. */
  readonly names?: readonly string[]
  /** The special syntax that this field also accepts, as text for error messages. */
  readonly extensions?: string
}

const MONTHS = ['jan', 'feb', 'mar', 'apr', 'may', 'jun', 'jul', 'aug', 'sep', 'oct', 'nov', 'dec']
const WEEKDAYS = ['sun', 'mon', 'tue', 'wed', 'thu', 'fri', 'sat']

export const SECOND: Field = { name: 'second', min: 0, max: 59 }
export const MINUTE: Field = { name: 'minute', min: 0, max: 59 }
export const HOUR: Field = { name: 'hour', min: 0, max: 23 }
export const DAY: Field = { name: 'day of the month', min: 1, max: 31, extensions: 'L, LW or 15W' }
export const MONTH: Field = { name: 'month', min: 1, max: 12, names: MONTHS }
export const WEEKDAY: Field = {
  name: 'weekday',
  min: 0,
  max: 7,
  last: 6,
  names: WEEKDAYS,
  extensions: '5L, or 5#1 to 5#5',
}

/** A day of some month. */
export interface CalendarDay {
  readonly day: number
  readonly lastDay: number
  /** The weekday of the first of the month. Sunday is 0. */
  readonly firstWeekday: number
}

export type DayTest = (date: CalendarDay) => boolean

/** Expands a list of numbers, ranges and steps: `1,10-14/2` gives 1, 10, 12 and 14. `text` must be in lower case. */
export function valuesOf(text: string, { min, max, last = max, names }: Field): number[] | undefined {
  const numberOf = (word: string): number =>
    /^\d+$/.test(word) ? Number(word) : names?.includes(word) ? names.indexOf(word) + min : Number.NaN
  const values: number[] = []
  for (const item of text.split(',')) {
    const [, range, stepText] = /^([^/]*)(?:\/(\d+))?$/.exec(item) ?? []
    const step = Number(stepText ?? 1)
    if (range === undefined || item === '' || step < 1 || step > last - min + 1) return undefined
    const bounds = /^[*?]?$/.test(range) ? [min, last] : range.split('-').map(numberOf)
    const [from = min, to = stepText === undefined ? from : Math.max(from, last)] = bounds
    const end = range.endsWith('-sun') && range !== 'sun-sun' && names === WEEKDAYS ? max : to
    if (!(min <= from && from <= end && end <= max) || bounds.length > 2) return undefined
    for (let value = from; value <= end; value += step) values.push(value)
  }
  return values
}

/** Parses the day of the month. It also accepts `L` (the last day) and `W` (the nearest day from Monday to Friday). */
export function dayTestOf(text: string): DayTest | undefined {
  return anyOf(text, (item) => {
    const [, base = item, nearest] = /^(l|\d+)(w)$/.exec(item) ?? []
    const days = base === 'l' ? [] : valuesOf(base, DAY)
    if (days === undefined) return undefined
    return (date) => {
      const wanted = base === 'l' ? [date.lastDay] : days.filter((day) => day <= date.lastDay)
      return wanted.some((day) => date.day === (nearest === undefined ? day : nearestWorkday(date, day)))
    }
  })
}

/** Parses the weekday. It also accepts `#2` (the second such weekday of the month), and `L` or `#L` (the last). */
export function weekdayTestOf(text: string): DayTest | undefined {
  return anyOf(text.replace(/^\+/, ''), (item) => {
    const [, base = item, nth] = /^(.*?[^*?#])(?:#0*([1-5])|#?l)$/.exec(item) ?? []
    const weekdays = valuesOf(base, WEEKDAY)?.map((weekday) => weekday % 7)
    if (weekdays === undefined) return undefined
    const isInWeek = ({ day, lastDay }: CalendarDay): boolean =>
      base === item || (nth === undefined ? day + 7 > lastDay : Math.ceil(day / 7) === Number(nth))
    return (date) => weekdays.includes(weekdayOf(date, date.day)) && isInWeek(date)
  })
}

function anyOf(list: string, testOf: (item: string) => DayTest | undefined): DayTest | undefined {
  const tests = list.split(',').map(testOf)
  return tests.every((test) => test !== undefined) ? (date) => tests.some((test) => test(date)) : undefined
}

const weekdayOf = ({ firstWeekday }: CalendarDay, day: number): number => (firstWeekday + day - 1) % 7

/** The day from Monday to Friday that is nearest to `day`, within the same month. */
function nearestWorkday(date: CalendarDay, day: number): number {
  const weekday = weekdayOf(date, day)
  if (weekday === 0) return day === date.lastDay ? day - 2 : day + 1
  if (weekday === 6) return day === 1 ? day + 2 : day - 1
  return day
}
