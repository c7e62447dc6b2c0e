// Reads and writes the state of each key (its record) as a Lease object. A write is a compare-and-set: the PUT carries
// the resourceVersion and the uid from the last read. Without the uid, a PUT would recreate a deleted Lease.
//
// The first grant of a key takes two writes. One creates the Lease without a holder, and after `FIRST_GRANT_DELAY_MS`,
// another sets the holder.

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

const REQUEST_TIMEOUT_MS = 30_000
/**
 * How long a new Lease must exist before its first grant. A fencing token is computed from the Lease's creation time,
 * which has whole seconds only. Suppose a Lease were created, granted, deleted and created again within one second. The
 * new Lease would then repeat the tokens of the old Lease. Tokens can still repeat if a Lease is deleted and recreated
 * twice within a second.
 */
const FIRST_GRANT_DELAY_MS = 1_000
const PAGE_SIZE = 500
const UNGRANTED_LEASES_MAX = 10_000

export function createKubernetesBackend(
  api: KubernetesLeases,
  namespace: string,
  clock: Clock,
  sharedWatch: SharedWatch | undefined,
): VersionedBackend<LeaseSnapshot> & Required<Pick<LeaseStore, 'timeMs'>> {
  /** When this process first saw each Lease that has had no grant yet, by the Lease's uid. */
  const ungrantedSeenAtMs = new BoundedMap<number>(UNGRANTED_LEASES_MAX)
  const authFailures = new AuthFailureTracker(clock)

  async function sendRequest<T>(
    request: ApiRequest,
    call: CallOptions | undefined,
    send: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const deadlineMonoMs = clock.monoMs() + Math.min(totalTimeoutMs(call) ?? REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS)
    for (;;) {
      try {
        const remainingMs = deadlineMonoMs - clock.monoMs()
        const timedOut = () => new Error(`no response within ${Math.round(remainingMs)} ms`)
        const response = await withTimeLimit(clock, { ms: Math.max(0, remainingMs), timedOut }, send)
        authFailures.recordResponse(request)
        return response
      } catch (error) {
        authFailures.recordResponse(request, error)
        const retryAfterMs = parseRetryAfterMs(error)
        if (retryAfterMs === undefined || clock.monoMs() + retryAfterMs >= deadlineMonoMs) throw error
        await sleep(clock, retryAfterMs)
      }
    }
  }

  async function requestLease(
    verb: ApiRequest['verb'],
    key: string,
    call: CallOptions | undefined,
    isExpected: (error: unknown) => boolean,
    send: (name: string, signal: AbortSignal) => Promise<KubernetesLease>,
  ): Promise<LeaseSnapshot | undefined> {
    const name = toLeaseName(key)
    const request: ApiRequest = { verb, namespace, name }
    try {
      return parseLease(key, await sendRequest(request, call, (signal) => send(name, signal)))
    } catch (error) {
      if (isExpected(error)) return undefined
      throw authFailures.toStoreError(error, request)
    }
  }

  /**
   * Waits until the Lease is old enough for its first grant, and returns 0. If that would take more than half of the
   * time until the deadline, returns the remaining delay in ms instead of waiting.
   */
  async function awaitFirstGrantDelay({ lease }: LeaseSnapshot, deadlineMonoMs: number): Promise<number> {
    const uid = lease.metadata?.uid ?? ''
    const nowMs = clock.monoMs()
    const seenAtMs = ungrantedSeenAtMs.get(uid) ?? nowMs
    ungrantedSeenAtMs.set(uid, seenAtMs)

    const grantableAtMs = seenAtMs + FIRST_GRANT_DELAY_MS
    const delayMs = grantableAtMs - nowMs
    if (delayMs > (deadlineMonoMs - nowMs) / 2) return delayMs

    // A timer may fire a moment early.
    for (let remainingMs = delayMs; remainingMs > 0; remainingMs = grantableAtMs - clock.monoMs())
      await sleep(clock, Math.ceil(remainingMs))
    return 0
  }

  return {
    async read(key, call) {
      const get = (name: string, signal: AbortSignal) => api.readNamespacedLease({ name, namespace, signal })
      return (await requestLease('get', key, call, isNotFound, get)) ?? null
    },

    /** The server's time in its latest response, if the client records it. Unlike `timeMs`, this sends no request. */
    serverTimeMs: async () => api.serverTimeMs,

    /** Reads the server's clock from the Date header of a GET. If the Lease is missing, the 404 has that header too. */
    async timeMs(key, call) {
      const name = toLeaseName(key)
      const request: ApiRequest = { verb: 'get', namespace, name }
      const get: (at: KubernetesCall & { name: string }) => Promise<unknown> =
        api.readNamespacedLeaseWithHttpInfo ?? api.readNamespacedLease
      const response = await sendRequest(request, call, (signal) => get.call(api, { name, namespace, signal })).catch(
        (error: unknown) => (isNotFound(error) ? error : Promise.reject(authFailures.toStoreError(error, request))),
      )
      return api.serverTimeMs ?? parseDateHeaderMs(Object(response).headers)
    },

    async write(key, record, expected, kind, call) {
      const deadlineMonoMs = clock.monoMs() + (call?.timeoutMs ?? Number.POSITIVE_INFINITY)

      let current = expected
      if (current === null) {
        const isGrant = kind === 'grant'
        const initialRecord = isGrant ? EMPTY_RECORD : record
        const body = encodeLease(key, namespace, initialRecord, null, 'other', clock.wallMs())
        const created = await requestLease('create', key, call, isConflict, (_, signal) =>
          api.createNamespacedLease({ namespace, body, signal }),
        )
        if (created === undefined || !isGrant) return created
        current = created
      }

      const isFirstGrant = kind === 'grant' && current.transitions === 0
      const delayMs = isFirstGrant ? await awaitFirstGrantDelay(current, deadlineMonoMs) : 0
      if (delayMs > 0) return new GrantDelay(current, delayMs)

      const body = encodeLease(key, namespace, record, current, kind, clock.wallMs())
      const written = await requestLease('update', key, call, isConflict, (name, signal) =>
        api.replaceNamespacedLease({ name, namespace, body, signal }),
      )
      if (written !== undefined) ungrantedSeenAtMs.delete(written.lease.metadata?.uid ?? '')
      return written
    },

    async *list(prefix) {
      const request: ApiRequest = { verb: 'list', namespace }
      let continueToken: string | undefined
      do {
        const query = {
          namespace,
          limit: PAGE_SIZE,
          ...(continueToken === undefined ? {} : { _continue: continueToken }),
        }
        const page = await sendRequest(request, undefined, (signal) =>
          api.listNamespacedLease({ ...query, signal }),
        ).catch((error: unknown) => Promise.reject(authFailures.toStoreError(error, request)))
        for (const lease of page.items) {
          const key = parseLeaseKey(lease)
          if (key?.startsWith(prefix)) yield { key, read: parseLease(key, lease) }
        }
        continueToken = page.metadata?._continue
      } while (continueToken !== undefined && continueToken !== '')
    },

    ...(sharedWatch === undefined
      ? {}
      : {
          async *watch(key: string, signal: AbortSignal) {
            for await (const lease of sharedWatch.watchLease(toLeaseName(key), signal))
              yield lease === undefined || lease === null ? lease : parseLease(key, lease)
          },
        }),

    async close() {
      sharedWatch?.close()
    },
  }
}
