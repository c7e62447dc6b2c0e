// A lease store for servers that offer compare-and-set but do not expire leases (NATS, Kubernetes).
//
// Every change is an optimistic update of the key's record (update.ts). Expiry is up to the waiters: one takes a key
// over when it has seen no heartbeat (a grant or renewal) for a full TTL, by its own monotonic clock.
//
// A process that reads a key only once therefore never sees its lease expire. For such callers, results carry the hint
// `looksAbandoned`, a guess from wall clocks that the holder has stopped renewing.

import { type Clock, systemClock } from '../../../core/clock.js'
import { compareUtf8 } from '../../../core/keys.js'
import { type Random, systemRandom } from '../../../core/random.js'
import type {
  CallOptions,
  LeaseRecord,
  LeaseStore,
  RenewOutcome,
  StoreCapabilities,
} from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import { withOptionChecks } from '../call-options.js'
import { closedError } from '../common.js'
import { WatchScope } from '../watches/watch-scope.js'
import type { RecordSnapshot, VersionedBackend } from './backend.js'
import { KeyObserver } from './observer.js'
import * as operations from './operations.js'
import { mapConcurrently } from './parallel.js'
import { type KeyOperation, OptimisticUpdate, type UpdateContext, type UpdateResult } from './update.js'
import { watchForWakeUps } from './watch.js'

export interface VersionedStoreOptions<Snapshot extends RecordSnapshot> {
  readonly name: string
  readonly capabilities: StoreCapabilities
  readonly backend: VersionedBackend<Snapshot>
  readonly clock?: Clock | undefined
  readonly random?: Random | undefined
}

const RENEW_CONCURRENCY = 32

export interface VersionedStore<Snapshot extends RecordSnapshot> extends LeaseStore {
  /**
   * Whether the record may be deleted. Expiry is judged by the heartbeats that this process has seen. A caller that
   * deletes the record must ensure that the key's future tokens are higher than the token in the record.
   */
  isForgettable(key: string, snapshot: Snapshot): boolean
}

export function createVersionedStore<Snapshot extends RecordSnapshot>(
  options: VersionedStoreOptions<Snapshot>,
): VersionedStore<Snapshot> {
  const { name, capabilities, backend, clock = systemClock, random = systemRandom } = options
  const observer = new KeyObserver<Snapshot>(clock)
  const context: UpdateContext<Snapshot> = { backend, observer, clock, random }
  const watchScope = new WatchScope()
  const ttlResolutionMs = capabilities.ttlMsGrain
  const roundUpTtl = (ttlMs: number) => Math.ceil(ttlMs / ttlResolutionMs) * ttlResolutionMs

  function checkOpen(): void {
    if (watchScope.isClosed) throw closedError(name)
  }

  function runUpdate<Answer>(
    key: string,
    call: CallOptions | undefined,
    operation: KeyOperation<Answer>,
  ): Promise<UpdateResult<Answer>> {
    checkOpen()
    return new OptimisticUpdate(context, key, call, operation).run()
  }

  async function readServerTimeMs(): Promise<number> {
    return (await backend.serverTimeMs?.().catch(() => undefined)) ?? clock.wallMs()
  }

  async function describeLease(
    key: string,
    snapshot: Snapshot | null,
    readTimeMs = readServerTimeMs,
  ): Promise<LeaseRecord | null> {
    const record = protocol.record(key, observer.observe(key, snapshot), clock.monoMs())
    if (snapshot === null || record?.state !== 'held') return record
    return (await observer.looksAbandoned(key, snapshot, readTimeMs)) ? { ...record, looksAbandoned: true } : record
  }

  const watch: NonNullable<LeaseStore['watch']> = (key, { claim, signal }) =>
    watchScope.runUntilClosed(signal, (scopedSignal) =>
      watchForWakeUps({
        clock,
        claim,
        signal: scopedSignal,
        watchRecord: (watchSignal) => backend.watch?.(key, watchSignal) ?? [],
        read: () => backend.read(key),
        availabilityOf: (snapshot: Snapshot | null) => {
          const state = observer.observe(key, observer.remember(key, snapshot))
          const nowMs = clock.monoMs()
          return { mayBeFree: protocol.mayBeFree(state, claim, nowMs), remainingMs: state.expiresMs - nowMs }
        },
      }),
    )

  return withOptionChecks({
    name,
    contract: 1,
    capabilities,

    async acquire(request, call) {
      const { key, ttlMs } = request
      const { answer, token, unchangedSnapshot } = await runUpdate(
        key,
        call,
        operations.acquire(request, roundUpTtl(ttlMs)),
      )
      // The backend chooses the fencing token when it writes, so the one in `answer` is only a placeholder.
      if (answer.is === 'granted') return { ...answer, token }
      if (answer.because !== 'held' || !unchangedSnapshot) return answer

      const looksAbandoned = await observer.looksAbandoned(key, unchangedSnapshot, readServerTimeMs)
      return looksAbandoned ? { ...answer, looksAbandoned: true } : answer
    },

    async renew(leases, call) {
      checkOpen()
      return mapConcurrently(leases, RENEW_CONCURRENCY, async (lease): Promise<RenewOutcome> => {
        try {
          return (await runUpdate(lease.key, call, operations.renew(lease, roundUpTtl(lease.ttlMs)))).answer
        } catch (cause) {
          if (leases.length === 1) throw cause
          return { is: 'unknown', cause }
        }
      })
    },

    async release({ key, claim }, call) {
      return (await runUpdate(key, call, operations.release(claim))).answer
    },

    async withdraw(key, claim, call) {
      await runUpdate(key, call, operations.withdraw(claim))
    },

    async inspect(key, call) {
      checkOpen()
      return describeLease(key, observer.remember(key, await backend.read(key, call)))
    },

    async *list({ prefix = '', free = false } = {}) {
      checkOpen()
      const leases: LeaseRecord[] = []
      let listedAtMs: Promise<number> | undefined
      const readTimeMs = () => (listedAtMs ??= readServerTimeMs())

      for await (const { key, read: snapshot } of backend.list(prefix)) {
        const record = await describeLease(key, snapshot, readTimeMs)
        if (record !== null && (free || record.state === 'held')) leases.push(record)
      }
      yield* leases.sort((a, b) => compareUtf8(a.key, b.key))
    },

    async revoke(key, { force = false, claim } = {}, call) {
      return (await runUpdate(key, call, operations.revoke(key, force, claim))).answer
    },

    ...(backend.watch === undefined ? {} : { watch }),

    isForgettable: (key, snapshot) => protocol.isForgettable(observer.observe(key, snapshot), clock.monoMs()),

    async close() {
      if (watchScope.isClosed) return
      watchScope.close()
      await backend.close()
    },
  })
}
