// Parses the durations of options: `30s`, `1.5m`, `1h30m`, `5 min`, `PT30S` and `0`.
import { usageError } from './exit.js'
import { quote } from './text.js'

const UNITS: readonly (readonly [names: RegExp, ms: number])[] = [
  [/^(ms|msecs?|millis|milliseconds?)$/, 1],
  [/^(s|secs?|seconds?)$/, 1_000],
  [/^(m|mins?|minutes?)$/, 60_000],
  [/^(h|hrs?|hours?)$/, 3_600_000],
  [/^(d|days?)$/, 86_400_000],
  [/^(w|weeks?)$/, 604_800_000],
]

/** ISO 8601 without years and months, whose lengths vary. */
const ISO = /^P(?:[\d.]+W)?(?:[\d.]+D)?(?:T(?:[\d.]+H)?(?:[\d.]+M)?(?:[\d.]+S)?)?$/i
const PART = /(\d+(?:\.\d+)?) *([a-z]+) */gy

/** Returns milliseconds. Throws a usage error for invalid text. Every number except 0 needs a unit. */
export function parseDuration(option: string, text: string): number {
  const given = text.trim()
  if (/^\d+(\.\d+)?$/.test(given)) {
    if (Number(given) === 0) return 0
    throw usageError(`${option} needs a unit: write ${given}s for seconds or ${given}ms for milliseconds`)
  }
  const plain = ISO.test(given) ? given.toLowerCase().replace(/[pt]/g, '') : given
  const parts = [...plain.matchAll(PART)]
  if (parts.length === 0 || parts.map(([part]) => part).join('') !== plain)
    throw usageError(`${option} must be a duration such as 500ms, 30s, 1h30m or 1d; got ${quote(text)}`)
  let sum = 0
  let previousMs = Number.POSITIVE_INFINITY
  for (const [, digits = '', unit = ''] of parts) {
    const unitMs = UNITS.find(([names]) => names.test(unit))?.[1]
    if (unitMs === undefined) throw usageError(`${option} has the unknown unit ${quote(unit)}: use ms, s, m, h, d or w`)
    if (unitMs >= previousMs)
      throw usageError(`${option} must use each unit once, largest first, as in 1h30m; got ${quote(text)}`)
    previousMs = unitMs
    sum += product(digits, unitMs)
  }
  if (!Number.isSafeInteger(sum))
    throw usageError(`${option} must be a whole number of milliseconds; got ${quote(text)}`)
  return sum
}

/**
 * Multiplies whole numbers, because binary fractions are inexact: 1.1 * 3_600_000 is not a whole number. The result is
 * rounded to nanoseconds, for a computed duration such as `0.3333333333333333h`.
 */
function product(decimal: string, unitMs: number): number {
  const [whole = '', fraction = ''] = decimal.split('.')
  const ms = Number(`${BigInt(whole + fraction) * BigInt(unitMs)}e-${fraction.length}`)
  return Number(ms.toFixed(6))
}
