// The store of leases in MongoDB, with one document for each key. protocol.ts decides, by the server's clock.

import { checkInteger } from '../../../core/checks.js'
import { type Clock, systemClock } from '../../../core/clock.js'
import { KEY_BYTES_MAX } from '../../../core/keys.js'
import { checkOptions } from '../../../core/options.js'
import { type Random, systemRandom } from '../../../core/random.js'
import { setTimeoutReason } from '../../../core/store-call.js'
import type { CallOptions, LeaseStore, StoreCapabilities, WatchOptions } from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import { withOptionChecks } from '../../shared/call-options.js'
import { closedError, DAY_MS } from '../../shared/common.js'
import { Pruner, pruneAll } from '../../shared/pruning.js'
import { PolledWatches } from '../../shared/watches/polled-watches.js'
import type { MongodbDatabase } from '../driver/client.js'
import { type DriverRequest, MongodbDriver } from '../driver/driver.js'
import { explainFullPool } from '../driver/failure.js'
import { type PrunePolicy, prunableDocuments } from '../driver/prune.js'
import { FastPath } from './fast-path.js'
import { STORE_RULES } from './layout.js'
import { RenewalBatcher } from './renewals.js'
import { WaiterPoller } from './waiters.js'

/** The options of `mongodbStore`. */
export interface MongodbStoreOptions {
  /** The collection of the leases, which is created on first use. Default `holdfast_leases`. */
  readonly collection?: string
  /** How long the document of a free key is kept, in ms. Its tokens keep increasing afterwards. Default: 24 hours. */
  readonly retentionMs?: number
  /** How long a withdrawn claim is remembered, in ms, or for twice the TTL if that is longer. Default: 60,000. */
  readonly endedRetentionMs?: number
  /** For timeouts and background work. Default: the system clock. */
  readonly clock?: Clock
  /** For versions and jitter. Default: the platform's generator. */
  readonly random?: Random
}

/** A store in MongoDB. */
export interface MongodbStore extends LeaseStore {
  /** Deletes the free keys last used more than `olderThanMs` ago (default: `retentionMs`), and returns their number. */
  prune(options?: { olderThanMs?: number }, call?: CallOptions): Promise<number>
  /** Polls the key, and yields when it may be free for this claim. */
  watch(key: string, options: WatchOptions): AsyncIterable<void>
}

/** What the MongoDB store supports. */
export const mongodbCapabilities: StoreCapabilities = {
  clock: 'server',
  tokens: 'microseconds',
  holdSurvives: ['client restart', 'store restart', 'fail-over', 'power loss'],
  tokensSurvive: ['pruning', 'store restart', 'fail-over', 'data loss'],
  ttlMsMin: 1,
  ttlMsGrain: 1,
  wakeUp: 'look',
  fair: true,
  limit: true,
  lastRenewal: true,
  tokenFloor: false,
  keyBytesMax: KEY_BYTES_MAX,
}

export const DEFAULT_COLLECTION = 'holdfast_leases'
const KEYS_PER_PAGE = 200

/**
 * Creates a store that keeps leases in MongoDB 6.0 or newer. It ignores the read preference and the write concern of
 * the client.
 *
 * Throws InvalidArgumentError for invalid options, or if `db` is neither a `Db` nor a Mongoose connection.
 *
 * @example
 * ```ts
 * import mongoose from 'mongoose'
 * await mongoose.connect(process.env.MONGODB_URL ?? 'mongodb://localhost/shop')
 * const leases = createLeases({ store: mongodbStore(mongoose.connection) })
 * await leases.hold('report', ({ signal }) => writeReport(signal))
 * ```
 */
export function mongodbStore(db: MongodbDatabase, options: MongodbStoreOptions = {}): MongodbStore {
  checkOptions(options, ['collection', 'retentionMs', 'endedRetentionMs', 'clock', 'random'])
  const { collection = DEFAULT_COLLECTION, clock = systemClock, random = systemRandom } = options
  const driver = new MongodbDriver(db, collection, clock)
  const retentionMs = checkInteger('retentionMs', options.retentionMs ?? DAY_MS)
  const endedRetentionMs = checkInteger('endedRetentionMs', options.endedRetentionMs ?? STORE_RULES.endedRetentionMs)
  const rules = { ...STORE_RULES, endedRetentionMs }
  const fastPath = new FastPath(driver, random)
  const { documents } = fastPath
  const pruning = new Pruner(prunableDocuments(documents, expiryAfter(retentionMs)), {
    clock,
    name: 'the leases in MongoDB',
  })
  const renewals = new RenewalBatcher(fastPath, clock)
  const waiters = new WaiterPoller(documents, random)
  // A change stream would be faster, but occupies a connection of the pool and needs a replica set.
  const watches = new PolledWatches({
    clock,
    intervalMs: 50,
    batchMax: 500,
    skipsStandbys: true,
    poll: (watched) => waiters.poll(watched),
  })
  let closed = false

  function begin(what: string, call?: CallOptions): DriverRequest {
    if (closed) throw closedError('mongodb')
    return driver.createRequest(what, call)
  }

  /** Wakes the waiters of this process that a stored step names. */
  function finish<Answer>(key: string, { answer, wake = [] }: protocol.KeyTransition<Answer>): Answer {
    waiters.forgetSnapshot(key)
    for (const claim of wake) watches.wake(key, claim)
    return answer
  }

  async function step<Answer>(
    key: string,
    request: DriverRequest,
    decide: (state: protocol.KeyState, nowMs: number) => protocol.KeyTransition<Answer>,
  ): Promise<Answer> {
    const done = await documents.runStep(key, request, (before, nowMs) => {
      const decided = decide(before, nowMs)
      return { state: decided.state, answer: decided }
    })
    return finish(key, done)
  }

  return withOptionChecks<MongodbStore>({
    name: 'mongodb',
    contract: 1,
    capabilities: mongodbCapabilities,

    async acquire(asked, call) {
      const request = begin('an acquire', call)
      const { key } = asked
      const refused = await waiters.refreshQueueEntry(asked, call)
      if (refused !== undefined) return refused
      const fast = await fastPath.acquire(asked, request)
      const answer = fast
        ? finish(key, fast)
        : await step(key, request, (state, nowMs) => protocol.acquire(state, asked, nowMs, rules))
      pruning.countWrite()
      return answer
    },

    async renew(leases, call) {
      setTimeoutReason(call, () => explainFullPool(driver.db))
      const request = begin('a renewal', call)
      return renewals.send(leases, request, call?.timeoutMs, (lease) =>
        step(lease.key, request, (state, nowMs) => protocol.renew(state, lease, nowMs)),
      )
    },

    async release({ key, claim }, call) {
      const request = begin('a release', call)
      const fast = await fastPath.release(key, claim, request)
      return fast ? finish(key, fast) : step(key, request, (state, nowMs) => protocol.release(state, claim, nowMs))
    },

    withdraw: async (key, claim, call) =>
      step(key, begin('a withdrawal', call), (state, nowMs) => protocol.withdraw(state, claim, nowMs, rules)),

    async inspect(key, call) {
      const seen = await documents.read(key, begin('an inspection', call))
      return seen === undefined ? null : protocol.record(key, seen.state, seen.nowMs)
    },

    async *list({ prefix = '', free = false } = {}) {
      const $regex = `^${prefix.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')}`
      for (let after = '', count = KEYS_PER_PAGE; count === KEYS_PER_PAGE; ) {
        const filter = { _id: { $gt: after, $regex }, ...(!free && { busy: true }) }
        const page = await documents.readAll(begin('a listing'), filter, { sort: { _id: 1 }, limit: KEYS_PER_PAGE })
        count = page.size
        for (const [key, { state, nowMs }] of page) {
          const record = protocol.record(key, state, nowMs)
          if (record !== null && (free || record.state === 'held' || record.waiters.length > 0)) yield record
          after = key
        }
      }
    },

    async revoke(key, { force = false } = {}, call) {
      const request = begin('a revocation', call)
      // A stamp would create the document of a misspelt key, and the collection in a wrong database.
      if ((await documents.read(key, request)) === undefined) return null
      return step(key, request, (state, nowMs) => {
        const revoked = protocol.revoke(state, force, nowMs, rules)
        return { ...revoked, answer: revoked.answer ? protocol.record(key, state, nowMs) : null }
      })
    },

    watch: (key, { claim, signal }) => watches.watch(key, claim, signal),

    timeMs: async (_key, call) => driver.readServerTimeMs(begin('a reading of the clock', call)),

    async prune({ olderThanMs = retentionMs } = {}, call) {
      begin('pruning')
      return pruneAll(prunableDocuments(documents, expiryAfter(checkInteger('olderThanMs', olderThanMs)), call))
    },

    async close() {
      closed = true
      watches.close()
      await pruning.close()
    },
  })
}

const expiryAfter = (retentionMs: number): PrunePolicy<protocol.KeyState> => ({
  indexedField: 'stamp',
  cutoffAt: (nowMs) => new Date(Math.max(0, nowMs - retentionMs)),
  canDelete: protocol.isForgettable,
  tokenOf: ({ token }) => token,
})
