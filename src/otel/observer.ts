// Clients and caches call this observer when something happens, such as a wait, a renewal or the end of a lease. The
// observer turns those calls into OpenTelemetry metrics and spans.
import { context, type MeterProvider, metrics, ROOT_CONTEXT } from '@opentelemetry/api'
import { systemClock } from '../core/clock.js'
import type { LeaseKind, ObservedLease, ObservedRun, ObservedWait, TelemetryObserver } from '../core/telemetry.js'
import { MetricCollector } from './collect.js'
import { isPermit, MetricGroups } from './groups.js'
import { createInstruments, type Histograms } from './instruments.js'
import { LeaseSpans, traceIdempotentRun } from './spans.js'
import { WARNING_EVENT_TYPES, WRITE_REJECTED } from './warning-events.js'

const PROVIDER_CHECK_MS = 1_000

export class OtelObserver implements TelemetryObserver {
  readonly #groups = new MetricGroups()
  readonly #collector = new MetricCollector(this.#groups)
  readonly #spans = new LeaseSpans()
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
    const attributes = this.#groups.leaseAttributes(key, kind)
    const waiting = this.#collector.totals.getOrCreate('waiting', attributes)
    // Created with the first wait, so that Prometheus sees the counter at 0 before the first refusal.
    const refusals = kind === 'lease' ? this.#collector.totals.getOrCreate('refusals', attributes) : { value: 0 }
    const parent = context.active()
    const startMs = systemClock.monoMs()
    let previousHolder: string | undefined
    let isOver = false
    waiting.value++
    const finish = (): void => {
      if (!isOver) waiting.value--
      isOver = true
    }
    // The wait time is recorded only for ordinary locks, because the standby process of a task can wait for days.
    const end = (lease: ObservedLease | undefined, error?: string): void => {
      finish()
      if (kind === 'schedule' && lease !== undefined && !isPermit(key, kind)) this.#spans.scheduleGranted(lease)
      if (kind !== 'lease') return
      if (error === 'LEASE_HELD') refusals.value++
      const waitedMs = systemClock.monoMs() - startMs
      this.#histograms().wait.record(waitedMs / 1_000, withError(attributes, error))
      this.#spans.waitEnded(
        { parent, key, group: attributes['holdfast.group'], waitedMs, previousHolder },
        lease,
        error,
      )
    }
    return {
      heldBy(holder) {
        previousHolder = holder
      },
      granted: (lease) => end(lease),
      gaveUp: (code) => end(undefined, code),
      dropped(isRefused) {
        if (isRefused) refusals.value++
        finish()
      },
    }
  }

  runWork<T>(grant: object | undefined, work: () => T): T {
    const groupOf = ({ key, kind }: ObservedLease) => this.#groups.leaseAttributes(key, kind)['holdfast.group']
    return grant === undefined ? work() : this.#spans.runWork(grant, work, groupOf)
  }

  runOnce<T>(run: ObservedRun, work: () => T): T {
    return traceIdempotentRun(run, work)
  }

  untraced<T>(fn: () => T): T {
    return context.active() === ROOT_CONTEXT ? fn() : context.with(ROOT_CONTEXT, fn)
  }

  renewal({ key, kind }: ObservedLease, remainingShare: number, hasFailed: boolean): void {
    const attributes = withError(this.#groups.leaseAttributes(key, kind), hasFailed ? 'failed' : undefined)
    this.#histograms().renewal.record(remainingShare, attributes)
  }

  workFailed(grants: readonly object[], error: unknown): void {
    for (const grant of grants) {
      this.#failedGrants.add(grant)
      this.#spans.workFailed(grant, error)
    }
  }

  holdEnded(lease: ObservedLease, heldMs: number, lostReason: string | undefined): void {
    if (isPermit(lease.key, lease.kind)) return
    const error = lostReason ?? (this.#failedGrants.has(lease.grant) ? 'failed' : undefined)
    this.#histograms().hold.record(
      heldMs / 1_000,
      withError(this.#groups.leaseAttributes(lease.key, lease.kind), error),
    )
    this.#spans.holdEnded(lease.grant, lostReason)
  }

  writeRefused(resource: string): void {
    this.#collector.totals.getOrCreate('rejections', this.#groups.leaseAttributes(String(resource), 'lease')).value++
    this.trouble({ type: WRITE_REJECTED })
  }

  skippedForPermit(key: string): void {
    this.#collector.totals.getOrCreate('permitSkips', this.#groups.leaseAttributes(key, 'schedule')).value++
  }

  trouble(event: { readonly type: string }): void {
    const { totals } = this.#collector
    const { type, key, because, namespace } = event as Record<'type' | 'key' | 'because' | 'namespace', string>
    totals.getOrCreate('troubles', { 'error.type': type }).value++
    if (type === 'run-skipped')
      totals.getOrCreate('skips', withError(this.#groups.leaseAttributes(key, 'schedule'), because)).value++
    if (type === 'stale-entry') totals.getOrCreate('staleEntries', this.#groups.cacheAttributes(namespace)).value++
  }

  event(event: { readonly type: string }): void {
    // `lost` has no warning only if a lease with `renew: false` has expired as intended.
    if (event.type !== 'lost' && WARNING_EVENT_TYPES.has(event.type)) this.trouble(event)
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
