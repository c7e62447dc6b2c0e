// Every release aborts the lease's signal with an error. Capturing a stack trace for it would be the largest cost of a
// `hold` whose work reads the signal, so this one error has none. The errors of lost leases keep theirs.
import { LeaseLostError } from '../core/errors.js'

export function createReleasedReason(key: string, token: number): LeaseLostError {
  const { stackTraceLimit } = Error
  // With 0, V8 would still set up an empty trace. Unlike an assignment, this does not throw if `Error` is frozen.
  Reflect.set(Error, 'stackTraceLimit', undefined)
  try {
    const reason = new LeaseLostError(key, token, 'released')
    reason.stack = `${reason.name}: ${reason.message}` // Bun would leave it undefined.
    return reason
  } finally {
    Reflect.set(Error, 'stackTraceLimit', stackTraceLimit)
  }
}
