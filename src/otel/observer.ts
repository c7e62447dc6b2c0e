// Clients and caches call this observer when something happens, such as a wait, a renewal or the end of a lease. The
// observer turns those calls into OpenTelemetry metrics and spans.
import { context, type MeterProvider, metrics, type Span, SpanStatusCode, trace } from '@opentelemetry/api'
import { systemClock } from '../core/clock.js'
import type { LeaseKind, ObservedLease, ObservedWait, Observer } from '../core/telemetry.js'
import { Collector } from './collect.js'
import { Groups } from './groups.js'
import { createInstruments, type Histograms } from './instruments.js'

const PROVIDER_CHECK_MS = 1_000

export class OtelObserver implements Observer {
  readonly #groups = new Groups()
  readonly #collector = new Collector(this.#groups)
  readonly #holdSpans = new WeakMap<ObservedLease, Span>()
  readonly #failedGrants = new WeakSet<object>()
  #instruments: { readonly provider: MeterProvider; readonly histograms: Histograms } | undefined

  /**
   * The application may set its meter provider after it has imported this module. `#histograms` notices the new
   * provider when a duration is recorded. But a process that only uses the cache, or only waits to become leader, may
   * never record a duration. So a timer calls `#histograms` too.
   */
  constructor() {
    const check = (nextMs: number): void => {
      this.#histograms()
      systemClock.setTimer(nextMs, () => check(PROVIDER_CHECK_MS)).keepAlive(false)
    }
    check(0)
  }

  waitBegan(key: string, kind: LeaseKind): ObservedWait {
    const attributes = this.#groups.ofLease(key, kind)
    const waiting = this.#collector.totals.at('waiting', attributes)
    // The parent of the spans is captured here, in the caller's async context. Several callers can share one round trip
    // to the store, so the answer may arrive in the context of another caller.
    const parent = context.active()
    const startMs = systemClock.monoMs()
    let previousHolder: string | undefined
    let isOver = false
    waiting.value++
    const finish = (): void => {
      if (!isOver) waiting.value--
      isOver = true
    }
    // Only ordinary locks get spans and a recorded wait time. Elections, schedules and partitions get neither, because
    // a standby process can wait for days.
    const end = (lease: ObservedLease | undefined, error?: string): void => {
      finish()
      if (kind !== 'lease') return
      const waitedMs = systemClock.monoMs() - startMs
      this.#histograms().wait.record(waitedMs / 1_000, withError(attributes, error))
      const tracer = trace.getTracer('holdfast')
      const group = attributes['holdfast.group']
      const named = { 'holdfast.key': key, 'holdfast.token': lease?.token }
      const nowMs = systemClock.wallMs()
      const ofWait = {
        startTime: nowMs - waitedMs,
        attributes: { ...named, 'holdfast.previous_holder': previousHolder },
      }
      markError(tracer.startSpan(`wait for ${group}`, ofWait, parent), error).end(nowMs)
      if (lease === undefined) return
      const span = tracer.startSpan(`hold ${group}`, { attributes: named }, parent)
      if (span.isRecording()) this.#holdSpans.set(lease, span)
    }
    return {
      heldBy(holder) {
        previousHolder = holder
      },
      granted: (lease) => end(lease),
      gaveUp: (code) => end(undefined, code),
      dropped: finish,
    }
  }

  renewal({ key, kind }: ObservedLease, remainingShare: number, hasFailed: boolean): void {
    const attributes = withError(this.#groups.ofLease(key, kind), hasFailed ? 'failed' : undefined)
    this.#histograms().renewal.record(remainingShare, attributes)
  }

  workFailed(grants: readonly object[]): void {
    for (const grant of grants) this.#failedGrants.add(grant)
  }

  holdEnded(lease: ObservedLease, heldMs: number, lostReason: string | undefined): void {
    const error = lostReason ?? (this.#failedGrants.has(lease.grant) ? 'failed' : undefined)
    this.#histograms().hold.record(heldMs / 1_000, withError(this.#groups.ofLease(lease.key, lease.kind), error))
    const span = this.#holdSpans.get(lease)
    if (span !== undefined) markError(span, error).end()
  }

  writeRefused(resource: string): void {
    this.#collector.totals.at('rejections', this.#groups.ofLease(String(resource), 'lease')).value++
  }

  trouble(event: { readonly type: string }): void {
    const { totals } = this.#collector
    const { type, key, because, namespace } = event as Record<'type' | 'key' | 'because' | 'namespace', string>
    if (type === 'run-skipped') totals.at('skips', withError(this.#groups.ofLease(key, 'schedule'), because)).value++
    if (type === 'stale-entry') totals.at('staleEntries', this.#groups.ofCache(namespace)).value++
  }

  /**
   * Instruments that were created before the global provider was set never report anything. So the instruments are
   * created again whenever the provider changes.
   */
  #histograms(): Histograms {
    const provider = metrics.getMeterProvider()
    if (this.#instruments?.provider !== provider)
      this.#instruments = { provider, histograms: createInstruments(provider, () => this.#collector.collect()) }
    return this.#instruments.histograms
  }
}

const withError = <Attributes extends object>(attributes: Attributes, error: string | undefined): Attributes =>
  error === undefined ? attributes : { ...attributes, 'error.type': error }

function markError(span: Span, error: string | undefined): Span {
  return error === undefined ? span : span.setAttribute('error.type', error).setStatus({ code: SpanStatusCode.ERROR })
}
