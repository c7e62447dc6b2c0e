// Lease objects a few ms away, in virtual time, for tests in which instants matter.
import type { Clock } from '../../../src/core/clock.js'
import type { KubernetesLeases } from '../../../src/stores/kubernetes/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { LeaseObjects } from '../../../src/testing/lease-objects.js'

export const ROUND_TRIP_MS = 5

/** What is answered with this status: all, or one verb. */
export interface ForcedError {
  code?: number | undefined
  verb?: 'get' | 'create' | 'update'
}

export function createVirtualApi() {
  const clock = new VirtualClock()
  const objects = new LeaseObjects(() => clock.wallMs())
  const refuse: ForcedError = {}
  const requests: string[] = []
  /** How late a successful answer arrives. */
  const delay = { afterMs: 0 }
  const later = async <T>(verb: NonNullable<ForcedError['verb']>, answer: () => T): Promise<T> => {
    requests.push(verb)
    await new Promise<void>((resolve) => clock.setTimer(ROUND_TRIP_MS, resolve))
    if (refuse.code !== undefined && (refuse.verb ?? verb) === verb)
      throw Object.assign(new Error(`HTTP ${refuse.code}`), { code: refuse.code, body: '{"message":"forbidden"}' })
    const answered = answer()
    if (delay.afterMs > 0) await new Promise<void>((resolve) => clock.setTimer(delay.afterMs, resolve))
    return answered
  }
  const api: KubernetesLeases = {
    readNamespacedLease: ({ name }) => later('get', () => objects.read(name)),
    createNamespacedLease: ({ body }) => later('create', () => objects.create(body)),
    replaceNamespacedLease: ({ name, body }) => later('update', () => objects.replace(name, body)),
    listNamespacedLease: async () => ({ items: [] }),
  }
  return { clock, objects, api, refuse, requests, delay }
}

/** The clock of a machine whose time of day is wrong. `aheadMs` may change at any time. */
export function createSkewedClock(clock: Clock, skew: { aheadMs: number }): Clock {
  return {
    monoMs: () => clock.monoMs(),
    wallMs: () => clock.wallMs() + skew.aheadMs,
    setTimer: (ms, fn) => clock.setTimer(ms, fn),
  }
}
