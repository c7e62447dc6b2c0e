// Encodes and decodes stored outcomes. If a result cannot be stored, the call that produced the result gets the error,
// rather than a later call that tries to replay it.

import { messageOf } from '../core/causes.js'
import { HoldfastError, InvalidArgumentError, StoreError } from '../core/errors.js'
import { exceedsBytes } from '../core/keys.js'
import type { Codec } from './codec.js'
import type { StoredEnd } from './contract.js'

/** Encodes a result. Throws if the codec refuses it or it is too large. */
export function encodeResult<T>(
  value: T,
  { codec, resultBytesMax }: { codec: Codec<T>; resultBytesMax: number },
): string {
  const text = codec.encode(value)
  if (typeof text !== 'string') throw new InvalidArgumentError('codec', text, 'must encode to a string')
  if (text.includes('\0')) throw new InvalidArgumentError('codec', text, 'must encode to a string without NUL')
  if (exceedsBytes(text, resultBytesMax)) {
    throw new InvalidArgumentError(
      'result',
      text,
      `must be at most ${resultBytesMax} bytes when encoded (resultBytesMax)`,
    )
  }
  return text
}

/** Returns the stored result of an earlier run, or throws its stored error. */
export function replayOutcome<T>(end: StoredEnd, codecs: { codec: Codec<T>; failureCodec: Codec<unknown> }): T {
  let failure: unknown
  try {
    if (end.is === 'returned') return codecs.codec.decode(end.text)
    failure = codecs.failureCodec.decode(end.text)
  } catch (cause) {
    if (cause instanceof HoldfastError) throw cause
    throw new StoreError(
      `the codec cannot decode the stored result: ${messageOf(cause)}; use the codec that stored it`,
      {
        outcome: 'none',
        cause,
      },
    )
  }
  throw failure
}
