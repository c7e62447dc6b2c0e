// The spans of waits, holds, scheduled runs and idempotent runs. Elections and partitions get none, because they can
// wait and hold for days.
import { type Context, context, ROOT_CONTEXT, type Span, SpanStatusCode, trace } from '@opentelemetry/api'
import { systemClock } from '../core/clock.js'
import type { ObservedLease, ObservedRun } from '../core/telemetry.js'

/** A wait for a lock that has ended. */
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
  /** The open span of each lease, by its grant. */
  readonly #open = new WeakMap<object, Span>()
  /** A schedule also takes its lease without running anything, so its span starts only with the work. */
  readonly #schedules = new WeakMap<object, ObservedLease>()

  waitEnded(wait: EndedWait, lease: ObservedLease | undefined, error: string | undefined): void {
    const { parent, key, group, waitedMs, previousHolder } = wait
    const named = { 'holdfast.key': key, 'holdfast.token': lease?.token }
    const nowMs = systemClock.wallMs()
    const options = {
      startTime: nowMs - waitedMs,
      attributes: { ...named, 'holdfast.previous_holder': previousHolder },
    }
    markError(tracer().startSpan(`wait for ${group}`, options, parent), error).end(nowMs)
    if (lease !== undefined)
      this.#open.set(lease.grant, tracer().startSpan(`hold ${group}`, { attributes: named }, parent))
  }

  scheduleGranted(lease: ObservedLease): void {
    this.#schedules.set(lease.grant, lease)
  }

  runWork<T>(grant: object, work: () => T, groupOf: (lease: ObservedLease) => string): T {
    const schedule = this.#schedules.get(grant)
    if (schedule !== undefined) {
      const attributes = { 'holdfast.key': schedule.key, 'holdfast.token': schedule.token }
      this.holdEnded(grant, undefined)
      this.#open.set(grant, tracer().startSpan(`run ${groupOf(schedule)}`, { attributes }, ROOT_CONTEXT))
    }
    const span = this.#open.get(grant)
    return span === undefined ? work() : inside(span, work)
  }

  workFailed(grant: object, error: unknown): void {
    const span = this.#open.get(grant)
    if (span !== undefined) markError(span, classOf(error))
  }

  holdEnded(grant: object, lostReason: string | undefined): void {
    const span = this.#open.get(grant)
    this.#open.delete(grant)
    if (span !== undefined) markError(span, lostReason).end()
  }
}

/** A synchronous result stays synchronous, as the transactions of SQLite require. */
export function traceIdempotentRun<T>({ key, token, attempt }: ObservedRun, work: () => T): T {
  const attributes = { 'holdfast.key': key, 'holdfast.token': token, 'holdfast.attempt': attempt }
  const span = tracer().startSpan('once', { attributes })
  const fail = (error: unknown): void => markError(span, classOf(error)).end()
  try {
    const result = inside(span, work)
    if (result instanceof Promise) result.then(() => span.end(), fail)
    else span.end()
    return result
  } catch (error) {
    fail(error)
    throw error
  }
}

/** A query builder runs its query whenever `then` is called. It becomes a promise here, so that it runs in the span. */
const inside = <T>(span: Span, work: () => T): T =>
  context.with(trace.setSpan(context.active(), span), () => {
    const result = work()
    const isThenable = typeof (result as Partial<PromiseLike<unknown>> | undefined)?.then === 'function'
    return isThenable ? (Promise.resolve(result) as T) : result
  })

/** The message is left out, because it can contain secrets. `_OTHER` is OpenTelemetry's value for an unknown type. */
const classOf = (error: unknown): string => (error instanceof Object && error.constructor?.name) || '_OTHER'

function markError(span: Span, error: string | undefined): Span {
  return error === undefined ? span : span.setAttribute('error.type', error).setStatus({ code: SpanStatusCode.ERROR })
}
