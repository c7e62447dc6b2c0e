// The lease store for etcd. A conditional transaction grants a key (G1), its revision is the token (G2), and the etcd
// lease to which the key is attached decides expiry (G4).

import { checkInteger } from '../../../core/checks.js'
import { type Clock, systemClock } from '../../../core/clock.js'
import { checkKey, KEY_BYTES_MAX } from '../../../core/keys.js'
import { checkOptions } from '../../../core/options.js'
import { type Random, systemRandom } from '../../../core/random.js'
import { Timeline } from '../../../core/timeline.js'
import type { LeaseStore, StoreCapabilities, WatchOptions } from '../../../protocol/contract.js'
import { ENDED_RETENTION_MS } from '../../../protocol/state.js'
import { withOptionChecks } from '../../shared/call-options.js'
import { closedError, DAY_MS } from '../../shared/common.js'
import { Watcher } from '../../shared/watches/watcher.js'
import type { EtcdConnection } from '../driver/client.js'
import { Gateway } from '../driver/gateway.js'
import { toBase64 } from '../driver/wire.js'
import { acquire } from './acquire.js'
import { TxnBatcher } from './batches.js'
import {
  ClaimCache,
  forgetClaim,
  forgetWaiter,
  markerRetentionMs,
  retireClaimLeases,
  type StoreContext,
} from './context.js'
import { LeasePool } from './lease-pool.js'
import { listLeases, pruneLeases } from './list.js'
import { buildNames } from './names.js'
import { releaseIfHeld, withdraw } from './release.js'
import { renew } from './renew.js'
import { revoke } from './revoke.js'
import { HELD_KEY_POLICY, QUEUE_ENTRY_POLICY, SharedLeases } from './shared-leases.js'
import { readSnapshot, toLeaseRecord, wasReleasedBy, whyLost } from './snapshot.js'
import { SharedWatch } from './streams.js'
import { watchForWakeUps } from './watch.js'

/** Options of `etcdStore`. */
export interface EtcdStoreOptions extends EtcdConnection {
  /** The prefix of the store's keys in etcd. Default `holdfast/`. */
  readonly prefix?: string
  /**
   * The minimum time for which an ended claim is remembered, in ms. Default 60,000. The store extends this time to
   * twice the longest TTL requested, up to 12 hours.
   */
  readonly endedRetentionMs?: number
  /** The clock for timeouts and timers. Default: the system clock. */
  readonly clock?: Clock
  /** The source of jitter. Default: the platform's generator. */
  readonly random?: Random
}

/** A store in etcd. */
export interface EtcdStore extends LeaseStore {
  /** The prefix of the store's keys in etcd. */
  readonly prefix: string
  /**
   * Deletes the free keys whose latest grant is older than `olderThanMs` (default: 24 hours), and returns their number.
   * If a deleted key is acquired again, its token is still higher than all its earlier tokens.
   */
  prune(options?: { olderThanMs?: number }): Promise<number>
  /** The id of the cluster: the same for all its members. */
  serverId(): Promise<string>
  /** Yields when the key may be free for this claim. The server pushes these wake-ups. */
  watch(key: string, options: WatchOptions): AsyncIterable<void>
}

/** The capabilities of the etcd store. */
export const etcdCapabilities: StoreCapabilities = {
  clock: 'server',
  tokens: 'revision',
  holdSurvives: ['client restart', 'store restart', 'fail-over', 'power loss'],
  tokensSurvive: ['pruning', 'store restart', 'fail-over'],
  ttlMsMin: 1_000,
  ttlMsGrain: 1_000,
  wakeUp: 'push',
  fair: true,
  lastRenewal: true,
  tokenFloor: false,
  keyBytesMax: KEY_BYTES_MAX,
}

/**
 * Creates a store that keeps leases in etcd 3.4 to 3.6, using only `fetch`. TTLs are rounded up to whole seconds and to
 * the minimum of the cluster (2 s with the default election timeout).
 *
 * Throws InvalidArgumentError for invalid options.
 *
 * @example
 * ```ts
 * const store = etcdStore({ endpoints: process.env.ETCD_ENDPOINTS?.split(',') ?? [] })
 * const leases = createLeases({ store })
 * await leases.hold('report', ({ signal }) => writeReport(signal))
 * ```
 */
export function etcdStore(options: EtcdStoreOptions): EtcdStore {
  checkOptions(options, ['endpoints', 'fetch', 'user', 'password', 'prefix', 'endedRetentionMs', 'clock', 'random'])
  const { clock = systemClock, random = systemRandom, prefix = 'holdfast/' } = options
  checkKey('prefix', prefix, 128)
  const gateway = new Gateway(options, clock)
  const timeline = new Timeline(clock)
  const pool = new LeasePool(gateway, timeline)
  const context: StoreContext = {
    gateway,
    batcher: new TxnBatcher(gateway, clock, prefix),
    leasePool: pool,
    sharedLeases: new SharedLeases(gateway, pool, timeline, HELD_KEY_POLICY),
    queueLeases: new SharedLeases(gateway, pool, timeline, QUEUE_ENTRY_POLICY),
    prefix,
    clock,
    timeline,
    endedRetentionMs: checkInteger('endedRetentionMs', options.endedRetentionMs ?? ENDED_RETENTION_MS),
    heldClaims: new ClaimCache(),
    queueRevisions: new ClaimCache(),
    queuedClaims: new ClaimCache(),
    contendedKeys: new ClaimCache(),
    longestTtlMs: 0,
  }
  const watchers = new Set<Watcher>()
  const sharedWatch = new SharedWatch(gateway, clock, prefix, () => watchers.size)

  function check(): void {
    if (gateway.isClosed) throw closedError('etcd')
  }

  return withOptionChecks({
    name: 'etcd',
    contract: 1,
    capabilities: etcdCapabilities,
    prefix,

    async acquire(request, call) {
      check()
      context.longestTtlMs = Math.max(context.longestTtlMs, request.ttlMs)
      return await acquire(context, request, gateway.createDeadline(call))
    },

    async renew(leases, call) {
      check()
      const outcomes = await renew(context, leases, gateway.createDeadline(call))
      const [only] = outcomes
      if (outcomes.length === 1 && only?.is === 'unknown') throw only.cause
      return outcomes
    },

    async release({ key, claim }, call) {
      check()
      const names = buildNames(prefix, key)
      const ending = releaseIfHeld(
        context,
        names,
        claim,
        markerRetentionMs(context),
        gateway.createDeadline(call),
        false,
      )
      const snapshot = await ending.catch((error) => {
        retireClaimLeases(context, key, claim)
        throw error
      })
      const mine = forgetClaim(context, key, claim)
      if (snapshot === undefined) {
        if (mine !== undefined) pool.recycle(mine.etcdLease, mine.ttlMs)
        return { is: 'released' }
      }
      return wasReleasedBy(snapshot, claim) ? { is: 'released' } : { is: 'lost', reason: whyLost(snapshot, claim) }
    },

    async withdraw(key, claim, call) {
      check()
      context.queueRevisions.delete(key, claim)
      const ending = withdraw(
        context,
        buildNames(prefix, key),
        claim,
        markerRetentionMs(context),
        gateway.createDeadline(call),
      )
      await ending.catch((error) => {
        retireClaimLeases(context, key, claim)
        throw error
      })
      forgetClaim(context, key, claim)
      forgetWaiter(context, key, claim)
    },

    async inspect(key, call) {
      check()
      const deadline = gateway.createDeadline(call)
      const snapshot = await readSnapshot(gateway, buildNames(prefix, key), '', deadline)
      const lease = snapshot.held?.kv.lease
      const left = lease === undefined ? undefined : await pool.readTtl(lease, deadline)
      return toLeaseRecord(key, snapshot, left, clock.wallMs())
    },

    async *list(listOptions = {}) {
      check()
      yield* listLeases(context, listOptions)
    },

    async revoke(key, { force = false } = {}, call) {
      check()
      return await revoke(context, key, force, gateway.createDeadline(call))
    },

    watch(key, { claim, signal }) {
      const ending = new AbortController()
      const watcher: Watcher = new Watcher(claim, signal, () => {
        watchers.delete(watcher)
        ending.abort()
      })
      if (gateway.isClosed) watcher.end()
      if (signal.aborted || gateway.isClosed) return watcher
      watchers.add(watcher)
      const names = buildNames(prefix, key)
      const parts = { gateway, batcher: context.batcher, sharedWatch, clock, random, names, claim }
      watchForWakeUps({ ...parts, signal: ending.signal, wake: () => watcher.wake() }).then(watcher.end, (error) =>
        watcher.fail(error),
      )
      return watcher
    },

    async serverId() {
      check()
      const deadline = gateway.createDeadline(undefined)
      const { header } = await gateway.read<{ header?: { cluster_id?: string } }>(
        'the id of the cluster',
        '/kv/range',
        { key: toBase64(prefix), keys_only: true, limit: '1' },
        deadline,
      )
      return `etcd ${header?.cluster_id}`
    },

    async timeMs(_key, call) {
      check()
      const range = { key: toBase64(prefix), count_only: true }
      await gateway.read('a reading of the clock', '/kv/range', range, gateway.createDeadline(call))
      return gateway.serverTimeMs
    },

    async prune({ olderThanMs = DAY_MS } = {}) {
      check()
      return await pruneLeases(context, checkInteger('olderThanMs', olderThanMs))
    },

    async close() {
      gateway.close()
      for (const watcher of watchers) watcher.end()
    },
  })
}
