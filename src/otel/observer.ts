// Clients and caches call this observer when something happens, such as a wait, a renewal or the end of a lease. The
// observer turns those calls into OpenTelemetry metrics and spans.
//
// The kind `lease` is an ordinary lock. The other kinds are tasks: elections, schedules and partitions.
import { context, type MeterProvider, metrics, ROOT_CONTEXT } from '@opentelemetry/api'
import { systemClock } from '../core/clock.js'
import type { LeaseKind, ObservedLease, ObservedRun, ObservedWait, TelemetryObserver } from '../core/telemetry.js'
import { MetricCollector } from './collect.js'
import { isPermit, MetricGroups } from './groups.js'
import { createInstruments, type Histograms } from './instruments.js'
import { LeaseSpans, traceIdempotentRun } from './spans.js'
import { WARNING_EVENT_TYPES, WRITE_REJECTED } from './warning-events.js'

const PROVIDER_CHECK_INTERVAL_MS = 1_000

export class OtelObserver implements TelemetryObserver {
  readonly #groups = new MetricGroups()
  readonly #collector = new MetricCollector(this.#groups)
  readonly #spans = new LeaseSpans()
  readonly #failedGrants = new WeakSet<object>()
  #instruments: { readonly provider: MeterProvider; readonly histograms: Histograms } | undefined

  /**
   * The application may set its meter provider after it has imported this module. `#ensureInstruments` notices the new
   * provider when a duration is recorded. But a process that only uses the cache, or only waits to become leader, may
   * never record a duration. So a timer calls it too.
   */
  constructor() {
    const checkProvider = (nextDelayMs: number): void => {
      this.#ensureInstruments()
      systemClock.setTimer(nextDelayMs, () => checkProvider(PROVIDER_CHECK_INTERVAL_MS)).keepAlive(false)
    }
    checkProvider(0)
  }

  waitBegan(key: string, kind: LeaseKind): ObservedWait {
    const attributes = this.#groups.leaseAttributes(key, kind)
    const waiterCount = this.#collector.totals.getOrCreate('waiting', attributes)
    // Created with the first wait, so that Prometheus sees the counter at 0 before the first refusal.
    const refusals = kind === 'lease' ? this.#collector.totals.getOrCreate('refusals', attributes) : { value: 0 }

    const parent = context.active()
    const startedAtMs = systemClock.monoMs()
    let previousHolder: string | undefined
    let hasEnded = false
    waiterCount.value++

    const stopCountingWaiter = (): void => {
      if (!hasEnded) waiterCount.value--
      hasEnded = true
    }
    const endWait = (lease: ObservedLease | undefined, errorType?: string): void => {
      stopCountingWaiter()
      if (kind === 'schedule' && lease !== undefined && !isPermit(key, kind)) this.#spans.scheduleGranted(lease)

      // The wait time is recorded only for ordinary locks, because the standby process of a task can wait for days.
      if (kind !== 'lease') return
      if (errorType === 'LEASE_HELD') refusals.value++
      const waitedMs = systemClock.monoMs() - startedAtMs
      this.#ensureInstruments().wait.record(waitedMs / 1_000, withErrorType(attributes, errorType))
      this.#spans.waitEnded(
        { parent, key, group: attributes['holdfast.group'], waitedMs, previousHolder },
        lease,
        errorType,
      )
    }

    return {
      heldBy(holder) {
        previousHolder = holder
      },
      granted: (lease) => endWait(lease),
      gaveUp: (code) => endWait(undefined, code),
      dropped(isRefused) {
        if (isRefused) refusals.value++
        stopCountingWaiter()
      },
    }
  }

  runWork<T>(grant: object | undefined, work: () => T): T {
    const getGroup = ({ key, kind }: ObservedLease) => this.#groups.leaseAttributes(key, kind)['holdfast.group']
    return grant === undefined ? work() : this.#spans.runWork(grant, work, getGroup)
  }

  runOnce<T>(run: ObservedRun, work: () => T): T {
    return traceIdempotentRun(run, work)
  }

  untraced<T>(fn: () => T): T {
    return context.active() === ROOT_CONTEXT ? fn() : context.with(ROOT_CONTEXT, fn)
  }

  renewal({ key, kind }: ObservedLease, remainingShare: number, hasFailed: boolean): void {
    const attributes = withErrorType(this.#groups.leaseAttributes(key, kind), hasFailed ? 'failed' : undefined)
    this.#ensureInstruments().renewal.record(remainingShare, attributes)
  }

  workFailed(grants: readonly object[], error: unknown): void {
    for (const grant of grants) {
      this.#failedGrants.add(grant)
      this.#spans.workFailed(grant, error)
    }
  }

  holdEnded(lease: ObservedLease, heldMs: number, lostReason: string | undefined): void {
    // A permit is the concurrency slot of a scheduled run, which is already recorded through its own lease.
    if (isPermit(lease.key, lease.kind)) return

    const errorType = lostReason ?? (this.#failedGrants.has(lease.grant) ? 'failed' : undefined)
    this.#ensureInstruments().hold.record(
      heldMs / 1_000,
      withErrorType(this.#groups.leaseAttributes(lease.key, lease.kind), errorType),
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
      totals.getOrCreate('skips', withErrorType(this.#groups.leaseAttributes(key, 'schedule'), because)).value++
    if (type === 'stale-entry') totals.getOrCreate('staleEntries', this.#groups.cacheAttributes(namespace)).value++
  }

  /** Receives the events that were emitted without a warning, some of which still count as failures. */
  event(event: { readonly type: string }): void {
    // A `lost` event arrives here only if a lease with `renew: false` has expired as intended.
    if (event.type !== 'lost' && WARNING_EVENT_TYPES.has(event.type)) this.trouble(event)
  }

  /**
   * Instruments that were created before the global provider was set never report anything. So the instruments are
   * created again whenever the provider changes.
   */
  #ensureInstruments(): Histograms {
    const provider = metrics.getMeterProvider()
    if (this.#instruments?.provider !== provider)
      this.#instruments = { provider, histograms: createInstruments(provider, () => this.#collector.collect()) }
    return this.#instruments.histograms
  }
}

const withErrorType = <Attributes extends object>(attributes: Attributes, errorType: string | undefined): Attributes =>
  errorType === undefined ? attributes : { ...attributes, 'error.type': errorType }
