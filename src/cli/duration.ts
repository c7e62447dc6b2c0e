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
const ISO_DURATION = /^P(?:[\d.]+W)?(?:[\d.]+D)?(?:T(?:[\d.]+H)?(?:[\d.]+M)?(?:[\d.]+S)?)?$/i
const NUMBER_AND_UNIT = /(\d+(?:\.\d+)?) *([a-z]+) */gy

/** Returns milliseconds. */
export function parseDuration(option: string, text: string): number {
  const trimmed = text.trim()
  if (/^\d+(\.\d+)?$/.test(trimmed)) {
    if (Number(trimmed) === 0) return 0
    throw usageError(`${option} needs a unit: write ${trimmed}s for seconds or ${trimmed}ms for milliseconds`)
  }

  // Without its P and T, an ISO duration has the usual form: PT1H30M becomes 1h30m.
  const normalized = ISO_DURATION.test(trimmed) ? trimmed.toLowerCase().replace(/[pt]/g, '') : trimmed
  const parts = [...normalized.matchAll(NUMBER_AND_UNIT)]
  if (parts.length === 0 || parts.map(([part]) => part).join('') !== normalized)
    throw usageError(`${option} must be a duration such as 500ms, 30s, 1h30m or 1d; got ${quote(text)}`)

  let totalMs = 0
  let previousUnitMs = Number.POSITIVE_INFINITY
  for (const [, digits = '', unit = ''] of parts) {
    const unitMs = UNITS.find(([names]) => names.test(unit))?.[1]
    if (unitMs === undefined) throw usageError(`${option} has the unknown unit ${quote(unit)}: use ms, s, m, h, d or w`)
    if (unitMs >= previousUnitMs)
      throw usageError(`${option} must use each unit once, largest first, as in 1h30m; got ${quote(text)}`)
    previousUnitMs = unitMs
    totalMs += multiplyDecimal(digits, unitMs)
  }

  if (!Number.isSafeInteger(totalMs))
    throw usageError(`${option} must be a whole number of milliseconds; got ${quote(text)}`)
  return totalMs
}

/**
 * Multiplies whole numbers, because binary fractions are inexact: 1.1 * 3_600_000 is not a whole number. The result is
 * rounded to nanoseconds, for a computed duration such as `0.3333333333333333h`.
 */
function multiplyDecimal(decimal: string, unitMs: number): number {
  const [whole = '', fraction = ''] = decimal.split('.')
  const ms = Number(`${BigInt(whole + fraction) * BigInt(unitMs)}e-${fraction.length}`)
  return Number(ms.toFixed(6))
}
