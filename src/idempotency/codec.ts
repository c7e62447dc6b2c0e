// Serializes results. The default codec accepts only plain data, because a Date replayed as a string, or a Map as {},
// would make a repeat differ from the first result.
import { type Failure, RecordedFailureError } from './errors.js'
import { toPlainJson } from './plain-data.js'

/** Turns values into text and back. Throws for a value that it cannot represent. */
export interface Codec<T> {
  encode(value: T): string
  decode(text: string): T
}

/**
 * Serializes plain data exactly: null, booleans, finite numbers (including -0), strings, arrays and plain objects of
 * these, and undefined as the whole result. Throws InvalidArgumentError, naming the path, for anything else.
 *
 * @example
 * ```ts
 * const text = plainCodec.encode({ id: 'payment-1', amount: 100 })
 * const back = plainCodec.decode(text)
 * ```
 */
export const plainCodec: Codec<unknown> = {
  encode: (value) => (value === undefined ? '' : toPlainJson(value, { what: 'result', canonical: false })),
  decode: (text) => (text === '' ? undefined : JSON.parse(text)),
}

/** Stores the name, message and code of an error, and decodes them as a RecordedFailureError. */
export const failureCodec: Codec<unknown> = {
  encode(error) {
    const { name, message, code } = (typeof error === 'object' && error !== null ? error : {}) as Record<
      string,
      unknown
    >
    const kept: Failure = {
      name: typeof name === 'string' ? name : 'Error',
      message: typeof message === 'string' ? message : String(error),
      ...(typeof code === 'string' || (typeof code === 'number' && Number.isFinite(code)) ? { code } : {}),
    }
    return JSON.stringify(kept)
  },
  decode: (text) => new RecordedFailureError(JSON.parse(text) as Failure),
}
