// Creates the OpenTelemetry spans of waits, holds, scheduled runs and idempotent runs. Elections and partitions get
// none, because they can wait and hold for days. Span names use a key's group, such as `invoice` for `invoice:42`.
import { type Context, context, ROOT_CONTEXT, type Span, SpanStatusCode, trace } from '@opentelemetry/api'
import { systemClock } from '../core/clock.js'
import type { ObservedLease, ObservedRun } from '../core/telemetry.js'

export interface EndedWait {
  /** The context of the caller. Several callers can share a round trip, so the active context may be another's. */
  readonly parent: Context
  readonly key: string
  readonly group: string
  readonly waitedMs: number
  readonly previousHolder: string | undefined
}

const tracer = () => trace.getTracer('holdfast')

export class LeaseSpans {
  /** Both maps are keyed by the lease's `grant` object. */
  readonly #openSpans = new WeakMap<object, Span>()
  /** A schedule also takes its lease without running anything, so its span starts only with the work. */
  readonly #scheduleLeases = new WeakMap<object, ObservedLease>()

  waitEnded(wait: EndedWait, lease: ObservedLease | undefined, errorType: string | undefined): void {
    const { parent, key, group, waitedMs, previousHolder } = wait
    const leaseAttributes = { 'holdfast.key': key, 'holdfast.token': lease?.token }
    const nowMs = systemClock.wallMs()
    const options = {
      startTime: nowMs - waitedMs,
      attributes: { ...leaseAttributes, 'holdfast.previous_holder': previousHolder },
    }
    markIfFailed(tracer().startSpan(`wait for ${group}`, options, parent), errorType).end(nowMs)

    if (lease !== undefined)
      this.#openSpans.set(lease.grant, tracer().startSpan(`hold ${group}`, { attributes: leaseAttributes }, parent))
  }

  scheduleGranted(lease: ObservedLease): void {
    this.#scheduleLeases.set(lease.grant, lease)
  }

  runWork<T>(grant: object, work: () => T, getGroup: (lease: ObservedLease) => string): T {
    const schedule = this.#scheduleLeases.get(grant)
    if (schedule !== undefined) {
      const attributes = { 'holdfast.key': schedule.key, 'holdfast.token': schedule.token }
      this.holdEnded(grant, undefined)
      this.#openSpans.set(grant, tracer().startSpan(`run ${getGroup(schedule)}`, { attributes }, ROOT_CONTEXT))
    }

    const span = this.#openSpans.get(grant)
    return span === undefined ? work() : runInSpan(span, work)
  }

  workFailed(grant: object, error: unknown): void {
    const span = this.#openSpans.get(grant)
    if (span !== undefined) markIfFailed(span, errorClassName(error))
  }

  holdEnded(grant: object, lostReason: string | undefined): void {
    const span = this.#openSpans.get(grant)
    this.#openSpans.delete(grant)
    if (span !== undefined) markIfFailed(span, lostReason).end()
  }
}

/** A synchronous result stays synchronous, as the transactions of SQLite require. */
export function traceIdempotentRun<T>({ key, token, attempt }: ObservedRun, work: () => T): T {
  const attributes = { 'holdfast.key': key, 'holdfast.token': token, 'holdfast.attempt': attempt }
  const span = tracer().startSpan('once', { attributes })
  const endWithError = (error: unknown): void => markIfFailed(span, errorClassName(error)).end()

  try {
    const result = runInSpan(span, work)
    if (result instanceof Promise) result.then(() => span.end(), endWithError)
    else span.end()
    return result
  } catch (error) {
    endWithError(error)
    throw error
  }
}

/** A query builder runs its query when `then` is called. Converting it to a promise here runs the query in the span. */
const runInSpan = <T>(span: Span, work: () => T): T =>
  context.with(trace.setSpan(context.active(), span), () => {
    const result = work()
    const isThenable = typeof (result as Partial<PromiseLike<unknown>> | undefined)?.then === 'function'
    return isThenable ? (Promise.resolve(result) as T) : result
  })

/** The message is left out, because it can contain secrets. `_OTHER` is OpenTelemetry's value for an unknown type. */
const errorClassName = (error: unknown): string => (error instanceof Object && error.constructor?.name) || '_OTHER'

function markIfFailed(span: Span, errorType: string | undefined): Span {
  return errorType === undefined
    ? span
    : span.setAttribute('error.type', errorType).setStatus({ code: SpanStatusCode.ERROR })
}
