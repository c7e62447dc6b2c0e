// Defines every OpenTelemetry metric. Histograms are recorded as things happen. All other metrics are observable, which
// means that the SDK requests their values at each collection.
import type { Attributes, Histogram, MeterProvider, Observable } from '@opentelemetry/api'

const DURATION_BUCKETS_SECONDS = [0.001, 0.005, 0.025, 0.1, 0.5, 1, 2.5, 5, 10, 30, 120, 600, 3_600]
/**
 * Buckets for the fraction of the TTL that remains when a lease is renewed. Do not remove 0.25: the alert for late
 * renewals uses that bucket.
 */
const TTL_FRACTION_BUCKETS = [0.1, 0.25, 0.4]

/** Keyed by the name that the code uses. Columns: exported name (after `holdfast.`), type, unit, description. */
const OBSERVABLE_METRICS = {
  held: ['lease.held', 'UpDownCounter', '{lease}', 'Leases that this process holds'],
  waiting: ['lease.waiting', 'UpDownCounter', '{caller}', 'Callers waiting for a key'],
  oldestAge: ['lease.oldest.age', 'Gauge', 's', 'Age of the oldest lock that this process holds'],
  refusals: ['lease.refusals', 'Counter', '{call}', 'Calls that did not get a lock because the key was held'],
  storeUp: ['store.up', 'Gauge', '{store}', 'Whether the store responds and would grant a lock'],
  troubles: ['troubles', 'Counter', '{event}', 'Failure and warning events, by type'],
  active: ['task.active', 'UpDownCounter', '{task}', 'Elections, schedules and partition sets of this process'],
  problem: ['task.problem', 'Gauge', '{problem}', 'Whether the store shows this problem for a task of this process'],
  partitions: ['partition.count', 'Gauge', '{partition}', 'Number of partitions in a set'],
  lastSuccess: ['schedule.last_success', 'Gauge', 's', 'Unix time at which the last successful run finished'],
  failures: ['schedule.failures', 'Gauge', '{run}', 'Runs that have failed in a row'],
  paused: ['schedule.paused', 'Gauge', '{schedule}', 'Whether a schedule, or every entry of a set, is paused'],
  rejections: ['fence.rejections', 'Counter', '{write}', 'Stale writes rejected by a fence'],
  skips: ['schedule.skips', 'Counter', '{run}', 'Scheduled times that passed without a run'],
  permitSkips: ['schedule.permit_skips', 'Counter', '{run}', 'Skipped times whose run was waiting for a permit'],
  requests: ['cache.requests', 'Counter', '{request}', 'Reads of the cache, by where the value came from'],
  loads: ['cache.loads', 'Counter', '{load}', 'Calls of a loader'],
  loadTime: ['cache.load.time', 'Counter', 's', 'Time spent in loaders'],
  staleEntries: ['cache.stale_entries', 'Counter', '{entry}', 'Stale entries found by verifyRate'],
  followLag: ['cache.follow.lag', 'Gauge', 's', 'How far a follower is behind the database'],
  unsavedAge: ['cache.unsaved.age', 'Gauge', 's', 'Age of the oldest write that write-behind has not saved'],
} as const

export type ObservableMetricName = keyof typeof OBSERVABLE_METRICS

export interface MetricPoint {
  readonly name: ObservableMetricName
  readonly attributes: Attributes
  value: number
}

export interface Histograms {
  readonly wait: Histogram
  readonly hold: Histogram
  readonly renewal: Histogram
}

export function createInstruments(provider: MeterProvider, collect: () => Iterable<MetricPoint>): Histograms {
  const meter = provider.getMeter('holdfast')

  const observables = new Map<string, Observable>()
  for (const [id, [name, type, unit, description]] of Object.entries(OBSERVABLE_METRICS))
    observables.set(id, meter[`createObservable${type}`](`holdfast.${name}`, { unit, description }))
  meter.addBatchObservableCallback(
    (result) => {
      for (const { name, attributes, value } of collect())
        result.observe(observables.get(name) as Observable, value, attributes)
    },
    [...observables.values()],
  )

  const histogram = (name: string, unit: string, explicitBucketBoundaries: number[], description: string) =>
    meter.createHistogram(`holdfast.lease.${name}`, { unit, description, advice: { explicitBucketBoundaries } })
  return {
    wait: histogram('wait.duration', 's', DURATION_BUCKETS_SECONDS, 'How long callers waited for a key'),
    hold: histogram('hold.duration', 's', DURATION_BUCKETS_SECONDS, 'How long keys were held'),
    renewal: histogram(
      'renewal.remaining',
      '1',
      TTL_FRACTION_BUCKETS,
      'Fraction of the TTL that was left at a renewal',
    ),
  }
}
