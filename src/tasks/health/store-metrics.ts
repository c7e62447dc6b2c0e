// Makes the metric `store.up` 0 while the store could not grant a lock. The client's own calls may not show that: the
// reads of a schedule succeed on a read-only server. A collection must never wait for the store, so it reports the
// previous probe, and starts the next.

import { type MetricReading, type MetricSource, runUntraced, type StoreReading } from '../../core/telemetry.js'
import type { LocksContext } from '../../locks/context.js'
import { probeStore } from './store-probe.js'

const PROBE_INTERVAL_MS_MIN = 5_000

export class StoreMetricsReader implements MetricSource {
  readonly #context: LocksContext
  #isUp = true
  /** Infinity during a probe, so that two cannot overlap. */
  #nextProbeAtMs = Number.NEGATIVE_INFINITY

  constructor(context: LocksContext) {
    this.#context = context
  }

  readings(): Iterable<MetricReading> {
    return []
  }

  storeReading(): StoreReading | undefined {
    const { alarms, closing, store, timeline } = this.#context
    // A probe opens a connection, or keeps one from idling out, so it would keep a finished script from exiting.
    if (closing || !alarms.keepsProcessAlive) {
      this.#isUp = true
      return undefined
    }

    if (timeline.now() >= this.#nextProbeAtMs) void runUntraced(() => this.#probe())
    return { name: store.name, isUp: this.#isUp }
  }

  async #probe(): Promise<void> {
    const startedAtMs = this.#context.timeline.now()
    this.#nextProbeAtMs = Number.POSITIVE_INFINITY
    this.#isUp = await probeStore(this.#context, { keepAlive: false }).then(
      (refusal) => refusal === undefined,
      () => false,
    )
    this.#nextProbeAtMs = startedAtMs + PROBE_INTERVAL_MS_MIN
  }
}
