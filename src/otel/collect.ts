// Asks all clients and caches of the process for their current numbers, and adds them up by group.

import type { Attributes } from '@opentelemetry/api'
import { getOrInsert } from '../core/maps.js'
import { type CacheCounter, type Reading, telemetry } from '../core/telemetry.js'
import type { Groups } from './groups.js'
import type { ObservedName, Point } from './instruments.js'

const RESULTS = { memory: 'memoryHits', store: 'hits', stale: 'staleHits', miss: 'misses' } as const

/** Numbers by metric and attributes. */
export class Points {
  readonly #points = new Map<string, Point>()

  /** The point starts at 0. */
  at(name: ObservedName, attributes: Attributes): Point {
    const id = `${name}\0${Object.values(attributes).join('\0')}`
    return getOrInsert(this.#points, id, () => ({ name, attributes, value: 0 }))
  }

  all(): Iterable<Point> {
    return this.#points.values()
  }
}

export class Collector {
  /** The points that outlive a collection. Counters never fall, even if their cache is gone. */
  readonly totals = new Points()
  readonly #groups: Groups
  readonly #counted = new WeakMap<object, Record<CacheCounter, number>>()

  constructor(groups: Groups) {
    this.#groups = groups
  }

  /**
   * If a series is not reported, the OpenTelemetry SDK repeats its last value. So every series is always reported, with
   * the value 0 if there is no current reading.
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
      const isMembership = kind === 'partition' && name.endsWith('#members')
      totals.at('held', attributes).value += is === 'held' && !isMembership ? 1 : 0
      // Prometheus sees the first skipped run only if the counter was 0 before.
      if (kind === 'schedule')
        for (const because of ['too-late', 'still-running', 'store-failed'])
          totals.at('skips', { ...attributes, 'error.type': because })
    }
  }

  /** Adds what a namespace has counted since the last collection. */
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
