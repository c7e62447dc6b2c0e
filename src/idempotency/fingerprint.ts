// Computes fingerprints, which show whether two requests with the same idempotency key are the same request. When a
// client repeats a request, the properties may come in another order, or an accented letter in another Unicode form. So
// the data is converted to a canonical form before it is hashed.
import { InvalidArgumentError } from '../core/errors.js'
import { checkKey } from '../core/keys.js'
import { toPlainJson } from './plain-data.js'
import { sha256 } from './sha256.js'

/**
 * Prefixes every fingerprint. Change it whenever the canonical form changes, so that fingerprints of the old form can
 * be recognized.
 */
const FORMAT_VERSION = 'h1'

/**
 * Hashes plain data to 67 characters, identically on every platform. It ignores the order of properties, undefined
 * properties, the sign of zero and Unicode composition (NFC). Any other difference changes the hash. For example, '1'
 * differs from 1, [1, 2] differs from [2, 1], and a null property differs from a missing one.
 *
 * Throws InvalidArgumentError, naming the path, for values without a stable form: NaN, Infinity, BigInt, Date, Map,
 * Set, buffers, class instances, functions, symbols, undefined in an array, cycles and lone surrogates.
 *
 * @example
 * ```ts
 * const same = fingerprintOf({ amount: 100, to: 'shop' }) === fingerprintOf({ to: 'shop', amount: 1e2 })
 * ```
 */
export function fingerprintOf(value: unknown): string {
  return `${FORMAT_VERSION}-${sha256(toPlainJson(value, { rootName: 'value', canonical: true }))}`
}

/**
 * Hashes a JSON string, ignoring whitespace, the order of properties and the notation of numbers. If the string is
 * invalid JSON or has numbers that JavaScript would round, the string itself is hashed.
 *
 * @example
 * ```ts
 * const same = fingerprintOfJson('{"amount": 1.0}') === fingerprintOfJson('{"amount":1}')
 * ```
 */
export function fingerprintOfJson(json: string): string {
  try {
    const value: unknown = JSON.parse(json)
    if (typeof json === 'string' && areNumbersLossless(json)) return fingerprintOf(value)
  } catch {
    // The JSON is invalid or has no canonical form, so the text itself is hashed, like a buffer, and marked with a `t`.
  }
  return `${FORMAT_VERSION}t-${sha256(json)}`
}

/** A double keeps 15 significant digits exactly. With more digits, two different numbers could parse as equal. */
const EXACT_DIGITS_MAX = 15

/**
 * Matches an escape, a quote, or a number, whose mantissa it captures (`1.5` in `1.5e3`). A pattern that matched a
 * whole string literal would overflow the stack if the literal is long.
 */
const ESCAPE_QUOTE_OR_NUMBER = /\\.|"|(\d[\d.]*)(?:[eE][+-]?\d+)?/g

/** A lossy number has a long mantissa, or ends in an exponent of three digits. Text in a string can match too. */
const MAY_BE_LOSSY = /[\d.]{16}|[eE][+-]?\d{3,}(?:[\s,\]}]|$)/

/** False if a number has too many digits, overflows (1e999) or underflows to zero (1e-999). `json` must be valid. */
function areNumbersLossless(json: string): boolean {
  if (!MAY_BE_LOSSY.test(json)) return true

  let isInString = false
  for (const [token, mantissa] of json.matchAll(ESCAPE_QUOTE_OR_NUMBER)) {
    if (token === '"') isInString = !isInString
    if (isInString || mantissa === undefined) continue

    const significantDigits = mantissa.replace('.', '').replace(/^0+/, '')
    const isWrittenAsZero = significantDigits === ''
    if (isWrittenAsZero) continue

    const value = Number(token)
    const isOutOfRange = !Number.isFinite(value) || value === 0
    if (significantDigits.length > EXACT_DIGITS_MAX || isOutOfRange) return false
  }
  return true
}

/**
 * Joins parts, such as the tenant, the endpoint and the client's key, into one key. Colons in a part are escaped as
 * %3A. Without that, ('a:b', 'c') and ('a', 'b:c') would give the same key, and a tenant could get another tenant's
 * result. The number 7 and the string '7' give the same key.
 *
 * Throws InvalidArgumentError if a part is missing or empty, or the key exceeds 512 bytes of UTF-8.
 *
 * @example
 * ```ts
 * const key = keyOf('tenant-7', 'POST /payments', 'b8c1...') // tenant-7:POST /payments:b8c1...
 * ```
 */
export function keyOf(...parts: readonly (string | number | bigint)[]): string {
  for (const [i, part] of parts.entries()) {
    const isInteger = typeof part === 'bigint' || Number.isSafeInteger(part)
    if (!isInteger && (typeof part !== 'string' || part === '')) {
      throw new InvalidArgumentError(
        `parts[${i}]`,
        part,
        "must be a non-empty string or a whole number: give an optional part a default, but never a user's id",
      )
    }
  }

  const key = parts.map((part) => String(part).replaceAll('%', '%25').replaceAll(':', '%3A')).join(':')
  checkKey('key', key)
  return key
}
