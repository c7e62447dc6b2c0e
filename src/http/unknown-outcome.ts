// A client whose retry is refused learns only that the outcome is unknown. The application is told what the first
// request failed with, and which options of the middleware let a retry through.
import type { Clock } from '../core/clock.js'
import { hideSecrets } from '../core/secrets.js'
import { warn } from '../core/warnings.js'
import { UnknownOutcomeError } from '../idempotency/errors.js'
import { describeUnknownRun, FORGET_ADVICE } from '../idempotency/unknown-outcome.js'

const ADVICE = `If the handler is safe to repeat, pass the middleware onUnknown: 'run'. Otherwise, ${FORGET_ADVICE}. If the handler sends a status only before any effect, have decide return 'forget' for it, so that it blocks no other key`

export const withMiddlewareAdvice = (error: UnknownOutcomeError): UnknownOutcomeError =>
  new UnknownOutcomeError(error.key, error, ADVICE)

export function warnUnknownOutcome(clock: Clock, error: UnknownOutcomeError): void {
  warn(clock, {
    code: 'HOLDFAST_UNKNOWN_OUTCOME',
    key: error.key,
    // The key begins with its scope, which may be a credential.
    summary: `a retry was refused, because ${describeUnknownRun(hideSecrets(error.key), error)}`,
    nextStep: ADVICE,
  })
}
