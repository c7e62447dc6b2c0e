// Reads and writes the state of each key (its record) as a Lease object. A write is a compare-and-set: the PUT carries
// the resourceVersion and the uid from the last read. Without the uid, a PUT would recreate a deleted Lease.
//
// The first grant of a key takes two writes. The first write creates the Lease without a holder. A second later,
// another write sets the holder. The pause keeps fencing tokens unique: see SECOND_MS.

import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock } from '../../../core/clock.js'
import { sleep } from '../../../core/sleep.js'
import { totalTimeoutMs } from '../../../core/store-call.js'
import { withTimeLimit } from '../../../core/time-limit.js'
import type { CallOptions, LeaseStore } from '../../../protocol/contract.js'
import { parseDateHeaderMs } from '../../shared/date-header.js'
import { EMPTY_RECORD, GrantDelay, type VersionedBackend } from '../../shared/versioned/backend.js'
import { AuthFailureTracker } from '../driver/auth-failures.js'
import type { KubernetesCall, KubernetesLease, KubernetesLeases } from '../driver/client.js'
import { type ApiRequest, isConflict, isNotFound, parseRetryAfterMs } from '../driver/failure.js'
import { encodeLease, type LeaseSnapshot, parseLease, parseLeaseKey } from './lease.js'
import { toLeaseName } from './names.js'
import type { SharedWatch } from './watch.js'

/** A request times out after this long, even if the caller allows more time. */
const REQUEST_MS_MAX = 30_000
/**
 * How long a new Lease must exist before its first grant. A fencing token is computed from the Lease's creation time,
 * which has whole seconds only. Suppose a Lease were created, granted, deleted and created again within one second. The
 * new Lease would then repeat the tokens of the old Lease. Tokens can still repeat if a Lease is deleted and recreated
 * twice within a second.
 */
const SECOND_MS = 1_000
const PAGE_SIZE = 500
const UNGRANTED_MAX = 10_000

export function createKubernetesBackend(
  api: KubernetesLeases,
  namespace: string,
  clock: Clock,
  hub: SharedWatch | undefined,
): VersionedBackend<LeaseSnapshot> & Required<Pick<LeaseStore, 'timeMs'>> {
  /**
   * For each Lease that has had no grant yet, the time at which this process first saw it. The map's key is the uid.
   */
  const ungrantedSinceMs = new BoundedMap<number>(UNGRANTED_MAX)
  const refusals = new AuthFailureTracker(clock)

  /** Sends a request with a timeout. Retries after a 429 if the timeout allows it. */
  async function ask<T>(
    request: ApiRequest,
    call: CallOptions | undefined,
    send: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const untilMs = clock.monoMs() + Math.min(totalTimeoutMs(call) ?? REQUEST_MS_MAX, REQUEST_MS_MAX)
    for (;;) {
      try {
        const leftMs = untilMs - clock.monoMs()
        const timedOut = () => new Error(`no response within ${Math.round(leftMs)} ms`)
        const answer = await withTimeLimit(clock, { ms: Math.max(0, leftMs), timedOut }, send)
        refusals.recordResponse(request)
        return answer
      } catch (error) {
        refusals.recordResponse(request, error)
        const afterMs = parseRetryAfterMs(error)
        if (afterMs === undefined || clock.monoMs() + afterMs >= untilMs) throw error
        await sleep(clock, afterMs)
      }
    }
  }

  /**
   * Sends a request about the Lease of a key. If the request fails with an error for which `isExpected` is true,
   * returns undefined. For a read, the expected error is a missing Lease. For a write, it is a conflict: another client
   * has created, written or deleted the Lease in the meantime.
   */
  async function askForLease(
    verb: ApiRequest['verb'],
    key: string,
    call: CallOptions | undefined,
    isExpected: (error: unknown) => boolean,
    send: (name: string, signal: AbortSignal) => Promise<KubernetesLease>,
  ): Promise<LeaseSnapshot | undefined> {
    const name = toLeaseName(key)
    const request: ApiRequest = { verb, namespace, name }
    try {
      return parseLease(key, await ask(request, call, (signal) => send(name, signal)))
    } catch (error) {
      if (isExpected(error)) return undefined
      throw refusals.toStoreError(error, request)
    }
  }

  /**
   * Waits until the Lease is at least a second old, and returns 0. The wait may use at most half of the time that is
   * left until the call's deadline `untilMs`. If a longer wait is needed, the function returns at once with the length
   * of that wait in ms.
   */
  async function waitOutCreation({ lease }: LeaseSnapshot, untilMs: number): Promise<number> {
    const uid = lease.metadata?.uid ?? ''
    const nowMs = clock.monoMs()
    const sinceMs = ungrantedSinceMs.get(uid) ?? nowMs
    ungrantedSinceMs.set(uid, sinceMs)
    const endMs = sinceMs + SECOND_MS
    if (endMs - nowMs > (untilMs - nowMs) / 2) return endMs - nowMs
    // A timer may fire a moment early.
    for (let leftMs = endMs - nowMs; leftMs > 0; leftMs = endMs - clock.monoMs()) await sleep(clock, Math.ceil(leftMs))
    return 0
  }

  return {
    async read(key, call) {
      const get = (name: string, signal: AbortSignal) => api.readNamespacedLease({ name, namespace, signal })
      return (await askForLease('get', key, call, isNotFound, get)) ?? null
    },

    serverTimeMs: async () => api.serverTimeMs,

    /** Reads the server's clock from the Date header of a GET. If the Lease is missing, the 404 has that header too. */
    async timeMs(key, call) {
      const name = toLeaseName(key)
      const request: ApiRequest = { verb: 'get', namespace, name }
      const get: (at: KubernetesCall & { name: string }) => Promise<unknown> =
        api.readNamespacedLeaseWithHttpInfo ?? api.readNamespacedLease
      const response = await ask(request, call, (signal) => get.call(api, { name, namespace, signal })).catch(
        (error: unknown) => (isNotFound(error) ? error : Promise.reject(refusals.toStoreError(error, request))),
      )
      return api.serverTimeMs ?? parseDateHeaderMs(Object(response).headers)
    },

    async write(key, record, over, kind, call) {
      const untilMs = clock.monoMs() + (call?.timeoutMs ?? Number.POSITIVE_INFINITY)
      let base = over
      if (base === null) {
        const isGrant = kind === 'grant'
        const body = encodeLease(key, namespace, isGrant ? EMPTY_RECORD : record, null, 'other', clock.wallMs())
        const created = await askForLease('create', key, call, isConflict, (_, signal) =>
          api.createNamespacedLease({ namespace, body, signal }),
        )
        if (created === undefined || !isGrant) return created
        base = created
      }
      const leftMs = kind === 'grant' && base.transitions === 0 ? await waitOutCreation(base, untilMs) : 0
      if (leftMs > 0) return new GrantDelay(base, leftMs)
      const body = encodeLease(key, namespace, record, base, kind, clock.wallMs())
      const written = await askForLease('update', key, call, isConflict, (name, signal) =>
        api.replaceNamespacedLease({ name, namespace, body, signal }),
      )
      if (written !== undefined) ungrantedSinceMs.delete(written.lease.metadata?.uid ?? '')
      return written
    },

    async *list(prefix) {
      const request: ApiRequest = { verb: 'list', namespace }
      let next: string | undefined
      do {
        const query = { namespace, limit: PAGE_SIZE, ...(next === undefined ? {} : { _continue: next }) }
        const page = await ask(request, undefined, (signal) => api.listNamespacedLease({ ...query, signal })).catch(
          (error: unknown) => Promise.reject(refusals.toStoreError(error, request)),
        )
        for (const lease of page.items) {
          const key = parseLeaseKey(lease)
          if (key?.startsWith(prefix)) yield { key, read: parseLease(key, lease) }
        }
        next = page.metadata?._continue
      } while (next !== undefined && next !== '')
    },

    ...(hub === undefined
      ? {}
      : {
          async *watch(key: string, signal: AbortSignal) {
            for await (const lease of hub.watchLease(toLeaseName(key), signal))
              yield lease === undefined || lease === null ? lease : parseLease(key, lease)
          },
        }),

    async close() {
      hub?.close()
    },
  }
}
