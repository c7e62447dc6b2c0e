// How the tables print a number.
import type { Figure } from './result.js'

export const ratio = (value: number): string => value.toFixed(2)

/** A number in three significant digits. */
export const digits = (value: number): string => value.toLocaleString('en-US', { maximumSignificantDigits: 3 })

/** The median and the ends of the range, as text. */
export function printed({ median, min, max, unit }: Figure): Record<'median' | 'min' | 'max', string> {
  const format = unit === '×' ? ratio : digits
  return { median: format(median), min: format(min), max: format(max) }
}
