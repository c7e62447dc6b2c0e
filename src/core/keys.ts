// The rules for keys and holder names. They are the same for every store, so that a name that works on a laptop also
// works in production. This file also has the UTF-8 helpers that measure, check and sort keys.
import { InvalidArgumentError } from './errors.js'

/** The longest key, prefix included, in bytes of UTF-8. */
export const KEY_BYTES_MAX = 512

export const maxKeyBytes = (store: { readonly capabilities: { readonly keyBytesMax: number } }): number =>
  Math.min(KEY_BYTES_MAX, store.capabilities.keyBytesMax)

/**
 * `scheduleEach(NAME)` limits its concurrent runs with a semaphore under the key `NAME#permits`. Its schedules cannot
 * clash with that key, because they are named `NAME:ID`.
 */
export const PERMITS_SUFFIX = '#permits'

const HOLDER_LENGTH_MAX = 256

export function checkKey(option: string, key: unknown, bytesMax = KEY_BYTES_MAX): asserts key is string {
  if (typeof key !== 'string') throw new InvalidArgumentError(option, key, 'must be a string')
  if (key === '') throw new InvalidArgumentError(option, key, 'must not be empty')
  if (key.includes('\0')) throw new InvalidArgumentError(option, key, 'must not contain a NUL character')
  if (!isWellFormed(key))
    throw new InvalidArgumentError(option, key, 'must be well-formed Unicode (it has a lone surrogate)')
  if (exceedsBytes(key, bytesMax)) {
    throw new InvalidArgumentError(
      option,
      key,
      `must be at most ${bytesMax} bytes of UTF-8, prefix included (it is ${utf8ByteLength(key)})`,
    )
  }
}

export function checkHolder(holder: unknown): asserts holder is string {
  if (typeof holder !== 'string' || holder === '')
    throw new InvalidArgumentError('holder', holder, 'must be a non-empty string')
  if (holder.length > HOLDER_LENGTH_MAX)
    throw new InvalidArgumentError('holder', holder, `must be at most ${HOLDER_LENGTH_MAX} characters`)
  if (holder.includes('\0') || !isWellFormed(holder))
    throw new InvalidArgumentError('holder', holder, 'must be well-formed Unicode without NUL')
}

const encoder = new TextEncoder()
export const utf8ByteLength = (text: string): number => encoder.encode(text).length

/** A UTF-16 unit takes at most three bytes in UTF-8, so the bytes of a short text need not be counted. */
export const exceedsBytes = (text: string, bytesMax: number): boolean =>
  text.length * 3 > bytesMax && utf8ByteLength(text) > bytesMax

/**
 * Half a surrogate pair cannot be encoded in UTF-8. Stores would write a replacement character, so two different keys
 * could become the same.
 */
const LONE_SURROGATE = /[\uD800-\uDBFF](?![\uDC00-\uDFFF])|(?<![\uD800-\uDBFF])[\uDC00-\uDFFF]/
export const isWellFormed: (text: string) => boolean =
  'isWellFormed' in String.prototype
    ? (text) => (text as string & { isWellFormed(): boolean }).isWellFormed()
    : (text) => !LONE_SURROGATE.test(text)

const isSurrogate = (unit: number): boolean => unit >= 0xd800 && unit < 0xe000

/** Compares two strings by their UTF-8 bytes, which is the order of their code points. */
export function compareUtf8(a: string, b: string): number {
  const length = Math.min(a.length, b.length)
  for (let i = 0; i < length; i++) {
    const [unitA, unitB] = [a.charCodeAt(i), b.charCodeAt(i)]
    if (unitA === unitB) continue

    // A surrogate is part of a code point above U+FFFF, so it sorts after every unit that is not a surrogate.
    const surrogateOrder = Number(isSurrogate(unitA)) - Number(isSurrogate(unitB))
    return surrogateOrder === 0 ? unitA - unitB : surrogateOrder
  }
  return a.length - b.length
}
