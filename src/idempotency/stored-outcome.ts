// `once` stores the result or error of its work as text, and replays it when a request is repeated. A result is checked
// before it is stored, so that a bad one fails the call that produced it, rather than a later replay.

import { messageOf } from '../core/causes.js'
import { HoldfastError, InvalidArgumentError, StoreError } from '../core/errors.js'
import { exceedsBytes } from '../core/keys.js'
import type { Codec } from './codec.js'
import type { StoredEnd } from './contract.js'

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

export function replayOutcome<T>(outcome: StoredEnd, codecs: { codec: Codec<T>; failureCodec: Codec<unknown> }): T {
  let recordedError: unknown
  try {
    if (outcome.is === 'returned') return codecs.codec.decode(outcome.text)
    recordedError = codecs.failureCodec.decode(outcome.text)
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

  // Thrown outside the `try`, so that it is not mistaken for an error of the codec.
  throw recordedError
}
