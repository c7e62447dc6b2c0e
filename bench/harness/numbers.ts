// Formats numbers for the tables.
import type { Figure } from './result.js'

export const formatRatio = (value: number): string => value.toFixed(2)

/** Formats a number with at most three significant digits. */
export const digits = (value: number): string => value.toLocaleString('en-US', { maximumSignificantDigits: 3 })

/** Formats a figure's median and the ends of its range. */
export function formatSpread({ median, min, max, unit }: Figure): Record<'median' | 'min' | 'max', string> {
  const format = unit === '×' ? formatRatio : digits
  return { median: format(median), min: format(min), max: format(max) }
}
