// The ways in which a handler can end without a response to record. `once` records the value that its function
// returns, so the gate's function throws one of these instead.
import type { FailureDecision } from '../idempotency/options.js'
import { NamedFailure, nameError } from '../idempotency/unknown-outcome.js'
import type { CapturedResponse } from './stored-response.js'

/** Carries a response that must be sent but not recorded. */
export class UnrecordedResponse extends NamedFailure {
  readonly response: CapturedResponse
  readonly decision: FailureDecision

  constructor(response: CapturedResponse, decision: FailureDecision, errorName = `status ${response.status}`) {
    super(errorName)
    this.response = response
    this.decision = decision
  }
}

/** The handler never responded, so its outcome is unknown. */
export class NoResponse extends Error {}

/** The handler will not be called, so the key is freed, whatever `decide` says. */
export class HandlerSkipped extends Error {}

/** Wraps an error of the handler, to distinguish it from the errors of `once`. */
export class HandlerFailed extends NamedFailure {
  readonly error: unknown

  constructor(error: unknown) {
    super(error instanceof NoResponse ? 'no response' : nameError(error))
    this.error = error
  }
}
