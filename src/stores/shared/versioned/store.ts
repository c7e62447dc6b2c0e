// A lease store for backends with compare-and-set but no server clock (NATS, Kubernetes).
//
// A waiter takes a key over when it has seen no heartbeat (a grant or renewal) for the record's ttl. The waiter
// measures that time on its own monotonic clock.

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

/** The arguments of `observedStore`. */
export interface VersionedStoreOptions<Read extends RecordSnapshot> {
  readonly name: string
  readonly capabilities: StoreCapabilities
  readonly records: VersionedBackend<Read>
  readonly clock?: Clock | undefined
  readonly random?: Random | undefined
}

/** The most renewals in flight per call. */
const RENEWED_AT_ONCE = 32

/** A lease store on versioned records. */
export interface VersionedStore<Read extends RecordSnapshot> extends LeaseStore {
  /**
   * Whether the record may be deleted. Expiry is judged by the heartbeats that this process has seen. A caller that
   * deletes the record must ensure that the key's future tokens are higher than the token in the record.
   */
  isForgettable(key: string, read: Read): boolean
}

/** Creates a lease store on versioned records, with the capability `clock: 'observed'`. */
export function createVersionedStore<Read extends RecordSnapshot>(
  parts: VersionedStoreOptions<Read>,
): VersionedStore<Read> {
  const { name, capabilities, records, clock = systemClock, random = systemRandom } = parts
  const observer = new KeyObserver<Read>(clock)
  const context: UpdateContext<Read> = { records, observer, clock, random }
  const closing = new WatchScope()
  const grainMs = capabilities.ttlMsGrain
  const rounded = (ttlMs: number) => Math.ceil(ttlMs / grainMs) * grainMs

  function checkOpen(): void {
    if (closing.isClosed) throw closedError(name)
  }

  function update<Answer>(
    key: string,
    call: CallOptions | undefined,
    operation: KeyOperation<Answer>,
  ): Promise<UpdateResult<Answer>> {
    checkOpen()
    return new OptimisticUpdate(context, key, call, operation).run()
  }

  async function serverTimeMs(): Promise<number> {
    return (await records.serverTimeMs?.().catch(() => undefined)) ?? clock.wallMs()
  }

  /** A process that reads only once never sees a lease expire, so the record says if its holder seems to be gone. */
  async function shown(key: string, read: Read | null, timeMs = serverTimeMs): Promise<LeaseRecord | null> {
    const record = protocol.record(key, observer.observe(key, read), clock.monoMs())
    if (read === null || record?.state !== 'held') return record
    return (await observer.looksAbandoned(key, read, timeMs)) ? { ...record, looksAbandoned: true } : record
  }

  return withOptionChecks({
    name,
    contract: 1,
    capabilities,

    async acquire(request, call) {
      const { key, ttlMs } = request
      const {
        answer,
        token,
        unchangedSnapshot: unchanged,
      } = await update(key, call, operations.acquire(request, rounded(ttlMs)))
      if (answer.is === 'granted') return { ...answer, token }
      const isWorthWatching =
        answer.because === 'held' && unchanged && (await observer.looksAbandoned(key, unchanged, serverTimeMs))
      return isWorthWatching ? { ...answer, looksAbandoned: true } : answer
    },

    async renew(leases, call) {
      checkOpen()
      return mapConcurrently(leases, RENEWED_AT_ONCE, async (lease): Promise<RenewOutcome> => {
        try {
          return (await update(lease.key, call, operations.renew(lease, rounded(lease.ttlMs)))).answer
        } catch (cause) {
          if (leases.length === 1) throw cause
          return { is: 'unknown', cause }
        }
      })
    },

    async release({ key, claim }, call) {
      return (await update(key, call, operations.release(claim))).answer
    },

    async withdraw(key, claim, call) {
      await update(key, call, operations.withdraw(claim))
    },

    async inspect(key, call) {
      checkOpen()
      return shown(key, observer.remember(key, await records.read(key, call)))
    },

    async *list({ prefix = '', free = false } = {}) {
      checkOpen()
      const found: LeaseRecord[] = []
      let listedAtMs: Promise<number> | undefined
      const timeMs = () => (listedAtMs ??= serverTimeMs())
      for await (const { key, read } of records.list(prefix)) {
        const record = await shown(key, read, timeMs)
        if (record !== null && (free || record.state === 'held')) found.push(record)
      }
      yield* found.sort((a, b) => compareUtf8(a.key, b.key))
    },

    async revoke(key, { force = false } = {}, call) {
      return (await update(key, call, operations.revoke(key, force))).answer
    },

    ...(records.watch === undefined
      ? {}
      : {
          watch: (key, { claim, signal }) =>
            closing.runUntilClosed(signal, (ended) =>
              watchForWakeUps({
                clock,
                claim,
                signal: ended,
                records: (ending) => records.watch?.(key, ending) ?? [],
                read: () => records.read(key),
                availabilityOf: (read: Read | null) => {
                  const state = observer.observe(key, observer.remember(key, read))
                  const nowMs = clock.monoMs()
                  return { mayBeFree: protocol.mayBeFree(state, claim, nowMs), leftMs: state.expiresMs - nowMs }
                },
              }),
            ),
        }),

    isForgettable: (key, read) => protocol.isForgettable(observer.observe(key, read), clock.monoMs()),

    async close() {
      if (closing.isClosed) return
      closing.close()
      await records.close()
    },
  })
}
