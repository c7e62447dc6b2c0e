// Collects the current measurements of all clients and caches in the process. The measurements are added up by group:
// for example, the locks `invoice:1` and `invoice:2` both count under `invoice`.

import type { Attributes } from '@opentelemetry/api'
import { getOrInsert } from '../core/maps.js'
import { type CacheCounter, type Reading, telemetry } from '../core/telemetry.js'
import type { Groups } from './groups.js'
import type { ObservedName, Point } from './instruments.js'

const RESULTS = { memory: 'memoryHits', store: 'hits', stale: 'staleHits', miss: 'misses' } as const

/** Holds one value (a point) for each combination of metric and attributes. */
export class Points {
  readonly #points = new Map<string, Point>()

  /** Returns the point for this metric and these attributes. A missing point is created with the value 0. */
  at(name: ObservedName, attributes: Attributes): Point {
    const id = `${name}\0${Object.values(attributes).join('\0')}`
    return getOrInsert(this.#points, id, () => ({ name, attributes, value: 0 }))
  }

  all(): Iterable<Point> {
    return this.#points.values()
  }
}

export class Collector {
  /**
   * The points are kept from one collection to the next. So when a cache is garbage-collected, its counts remain in the
   * totals.
   */
  readonly totals = new Points()
  readonly #groups: Groups
  readonly #counted = new WeakMap<object, Record<CacheCounter, number>>()

  constructor(groups: Groups) {
    this.#groups = groups
  }

  /**
   * Returns all points. If a time series were left out, the OpenTelemetry SDK would repeat its last value: a released
   * lease would still count as held. So a series without a current measurement is reported as 0.
   */
  collect(): Iterable<Point> {
    for (const point of this.totals.all())
      if (point.name === 'held' || point.name === 'followLag' || point.name === 'unsavedAge') point.value = 0
    for (const reference of telemetry.readables)
      for (const reading of reference.deref()?.readings() ?? []) this.#add(reading)
    return this.totals.all()
  }

  #add(reading: Reading): void {
    const { totals } = this
    if (reading.is === 'stats') this.#addStats(reading.name, reading.stats)
    else if ('ms' in reading) {
      const point = totals.at(
        reading.is === 'follow-lag' ? 'followLag' : 'unsavedAge',
        this.#groups.ofCache(reading.name),
      )
      point.value = Math.max(point.value, reading.ms / 1_000)
    } else {
      const { is, name, kind } = reading
      const attributes = this.#groups.ofLease(name, kind)
      // The processes that divide a set of partitions among themselves each hold a lease on the key `<name>#members`,
      // to announce their presence. That lease is not a partition, so it is not counted.
      const isMembership = kind === 'partition' && name.endsWith('#members')
      totals.at('held', attributes).value += is === 'held' && !isMembership ? 1 : 0
      // Prometheus detects an increase by comparing two samples. If the counter first appeared with the value 1,
      // Prometheus would miss the first skipped run. So each schedule's counters are created in advance, at 0.
      if (kind === 'schedule')
        for (const because of ['too-late', 'still-running', 'store-failed'])
          totals.at('skips', { ...attributes, 'error.type': because })
    }
  }

  /** `stats` has the running totals of one cache namespace. Adds their increase since the previous collection. */
  #addStats(namespace: string, stats: Readonly<Record<CacheCounter, number>>): void {
    const { totals } = this
    const before = this.#counted.get(stats)
    this.#counted.set(stats, { ...stats })
    const more = (counter: CacheCounter): number => stats[counter] - (before?.[counter] ?? 0)
    const group = this.#groups.ofCache(namespace)
    for (const [result, counter] of Object.entries(RESULTS))
      totals.at('requests', { ...group, 'holdfast.cache.result': result }).value += more(counter)
    totals.at('loads', group).value += more('loads')
    totals.at('loads', { ...group, 'error.type': 'failed' }).value += more('failedLoads')
    totals.at('loads', { ...group, 'error.type': 'discarded' }).value += more('discardedLoads')
    totals.at('loadTime', group).value += more('loadMs') / 1_000
    totals.at('staleEntries', group)
  }
}
