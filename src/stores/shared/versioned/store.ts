// A lease store for backends with compare-and-set but no server clock (NATS, Kubernetes). Each operation reads the
// record, applies the protocol, and writes the result. If another client has written since the read, the write fails
// and the operation starts again.
//
// A waiter takes a key over when it has seen no heartbeat (a grant or renewal) for the record's ttl. The waiter
// measures that time on its own monotonic clock.
//
// When the outcome of a write is unknown, the operation reads the record again. The write may still be on its way to
// the server. It cannot overwrite a newer record, because its version check would fail.

import { type Backoff, backoffMs } from '../../../core/backoff.js'
import { BoundedMap } from '../../../core/bounded-map.js'
import { messageOf } from '../../../core/causes.js'
import { type Clock, systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { byText } from '../../../core/keys.js'
import { type Random, systemRandom } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import type {
  CallOptions,
  Granted,
  LeaseRecord,
  LeaseStore,
  Refused,
  RenewOutcome,
  RenewRequest,
  StoreCapabilities,
} from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import { checkingOptions } from '../call-options.js'
import { closedError } from '../common.js'
import { Closing } from '../watches/closing.js'
import { NotYet, type Versioned, type VersionedRecords, type WriteKind } from './entries.js'
import { Heartbeats } from './heartbeats.js'
import { inParallel } from './parallel.js'
import { recordOf, stateOf } from './state.js'
import { wakeUps } from './watch.js'

/** The arguments of `observedStore`. */
export interface ObservedStoreParts<Read extends Versioned> {
  readonly name: string
  readonly capabilities: StoreCapabilities
  readonly records: VersionedRecords<Read>
  readonly clock?: Clock | undefined
  readonly random?: Random | undefined
}

/** How often an operation is tried while other clients write the same key. */
const TRIES = 12
/** The number of tries without a pause between them. */
const IMMEDIATE_TRIES = 4
const BACKOFF: Backoff = { minMs: 20, maxMs: 50, jitter: 1 }
/** A timer may fire early, so a call with this little time left counts as timed out. */
const OVER_MS = 5
/** The most renewals in flight per call. */
const RENEWED_AT_ONCE = 32
/** The size of the record cache. With a cached record, a write needs no read before it. */
const KEYS_MAX = 20_000

const RULES: protocol.Rules = {
  nextToken: protocol.counterToken, // The backend replaces this token.
  endedRetentionMs: protocol.ENDED_RETENTION_MS,
}

type Transition<Answer> = (state: protocol.KeyState, nowMs: number) => protocol.Step<Answer>

/** The result of an operation. */
interface Done<Answer> {
  readonly answer: Answer
  /** The token of the record after the operation. */
  readonly token: number
  /** The record, if the operation has left it unchanged. */
  readonly unchanged?: Versioned | null
}

/** A lease store on versioned records. */
export interface ObservedStore<Read extends Versioned> extends LeaseStore {
  /**
   * Whether the record may be deleted. Expiry is judged by the heartbeats that this process has seen. A caller that
   * deletes the record must ensure that the key's future tokens are higher than the token in the record.
   */
  isForgettable(key: string, read: Read): boolean
}

/** Creates a lease store on versioned records, with the capability `clock: 'observed'`. */
export function observedStore<Read extends Versioned>(parts: ObservedStoreParts<Read>): ObservedStore<Read> {
  const { name, capabilities, records, clock = systemClock, random = systemRandom } = parts
  const heartbeats = new Heartbeats(clock)
  const cache = new BoundedMap<Read | null>(KEYS_MAX)
  const closing = new Closing()
  const grainMs = capabilities.ttlMsGrain
  const rounded = (ttlMs: number) => Math.ceil(ttlMs / grainMs) * grainMs

  function remember(key: string, read: Read | null): Read | null {
    cache.set(key, read)
    return read
  }

  const instants = () => ({ monoMs: clock.monoMs(), wallMs: clock.wallMs() })
  const stateNow = (key: string, read: Read | null) => stateOf(key, read, heartbeats, instants())

  function checkOpen(): void {
    if (closing.isClosed) throw closedError(name)
  }

  /** Runs one operation on one key. `tooEarly` builds the answer if the backend returns NotYet. */
  async function step<Answer>(
    key: string,
    call: CallOptions | undefined,
    run: Transition<Answer>,
    kindOf: (answer: Answer, before: protocol.KeyState, after: protocol.KeyState) => WriteKind = () => 'other',
    tooEarly?: (leftMs: number, state: protocol.KeyState) => Answer,
  ): Promise<Done<Answer>> {
    checkOpen()
    const timeoutAtMs = clock.monoMs() + (call?.timeoutMs ?? Number.POSITIVE_INFINITY)
    const untilMs = timeoutAtMs + (call?.lateMs ?? 0)
    const isOver = () => untilMs - clock.monoMs() <= OVER_MS
    /** The options for the next request to the backend. The request gets only the time that the call has left. */
    const remaining = (): CallOptions | undefined => {
      if (call?.timeoutMs === undefined) return call
      const nowMs = clock.monoMs()
      const timeoutMs = Math.max(1, timeoutAtMs - nowMs)
      return { timeoutMs, lateMs: Math.max(0, untilMs - nowMs - timeoutMs) }
    }
    /** The error of an earlier write of this call whose outcome is unknown. */
    let unknownWrite: unknown
    const failed = (error: unknown): never => {
      throw afterUnknownWrite(error, unknownWrite)
    }
    for (let attempt = 1; ; attempt++) {
      const isCached = cache.has(key) && attempt === 1
      const read = isCached
        ? (cache.get(key) ?? null)
        : remember(key, await records.read(key, remaining()).catch(failed))
      const before = stateNow(key, read)
      const at = instants()
      const { state, answer } = run(before, at.monoMs)
      if (state === before) {
        // The cached record may be stale. The version check of a write would reveal that, but this operation writes
        // nothing. So an answer that is based on the cache is dropped, and the record is read from the backend.
        if (!isCached) return { answer, token: state.token, unchanged: read }
        cache.delete(key)
        continue
      }
      // An aborted call must not write. For example, the read above is slow, so the client repeats its request and
      // aborts this call. The holder then finishes early, and shortens its lease to end with `minHoldMs`. A late write
      // from this call could extend the lease again.
      if (!isCached && call?.signal?.aborted === true)
        return failed(new StoreError(`"${key}" was not written: the call was aborted`, { outcome: 'none' }))
      const kind = kindOf(answer, before, state)
      const next = recordOf(state, read?.record, kind, at)
      let written: Read | NotYet<Read> | undefined
      try {
        written = await records.write(key, next, read, kind, remaining())
      } catch (error) {
        cache.delete(key)
        if (!(error instanceof StoreError) || error.outcome === 'none') return failed(error)
        unknownWrite = error
        if (attempt >= TRIES || isOver()) throw error
        continue // The next read shows whether the write was applied.
      }
      if (written instanceof NotYet) {
        const now = stateNow(key, remember(key, written.read))
        if (tooEarly === undefined)
          throw new StoreError(`"${key}" cannot be written yet: try again in a second`, { outcome: 'none' })
        return { answer: tooEarly(written.leftMs, now), token: now.token }
      }
      if (written !== undefined) {
        stateNow(key, remember(key, written)) // Records the heartbeat.
        return { answer, token: written.record.token }
      }
      cache.delete(key)
      if (attempt >= TRIES || isOver())
        return failed(
          new StoreError(`"${key}" was changed concurrently by other clients ${attempt} times: try again later`, {
            outcome: 'none',
          }),
        )
      if (attempt >= IMMEDIATE_TRIES)
        await sleep(clock, backoffMs(attempt - IMMEDIATE_TRIES + 1, BACKOFF, random.unit()))
    }
  }

  /**
   * When the answer to a grant is lost, the client repeats its acquire and counts the ttl from the repeated request.
   * Waiters have been counting since the original grant, and would take the key too early. So the repeated acquire is
   * written as a renewal, which makes the waiters count anew.
   */
  const kindOf = (answer: Granted | Refused, before: protocol.KeyState, after: protocol.KeyState): WriteKind =>
    answer.is === 'held' ? 'other' : after.changes > before.changes ? 'grant' : 'renewal'

  /**
   * Guesses from wall clocks whether the holder has stopped renewing. A record looks abandoned if its write time is
   * more than a ttl away from the current time, in either direction. This machine's clock is checked first. If the
   * record looks abandoned by that clock, the check is repeated with the server's clock.
   */
  async function looksAbandoned(
    key: string,
    { record, writtenAtMs }: Versioned,
    timeMs = serverTimeMs,
  ): Promise<boolean> {
    const { ttlMs, keptUntilMs } = record
    if (writtenAtMs === undefined || keptUntilMs !== undefined || heartbeats.hasBeatWithin(key, ttlMs)) return false
    const isOldAt = (wallMs: number) => Math.abs(wallMs - writtenAtMs) > ttlMs
    if (!isOldAt(clock.wallMs())) return false
    return isOldAt(await timeMs())
  }

  async function serverTimeMs(): Promise<number> {
    return (await records.serverTimeMs?.().catch(() => undefined)) ?? clock.wallMs()
  }

  /** A process that reads only once never sees a lease expire, so the record says if its holder seems to be gone. */
  async function shown(key: string, read: Read | null, timeMs = serverTimeMs): Promise<LeaseRecord | null> {
    const record = protocol.record(key, stateNow(key, read), clock.monoMs())
    if (read === null || record?.state !== 'held') return record
    return (await looksAbandoned(key, read, timeMs)) ? { ...record, looksAbandoned: true } : record
  }

  async function renewOne(
    { key, claim, ttlMs, last = false }: RenewRequest,
    call?: CallOptions,
  ): Promise<RenewOutcome> {
    const roundedMs = rounded(ttlMs)
    // A renewal is a heartbeat even if it does not extend the lease.
    const { answer } = await step<RenewOutcome>(
      key,
      call,
      (state, nowMs) => {
        const renewed = protocol.renew(state, { claim, ttlMs: roundedMs, last }, nowMs)
        return renewed.answer.is === 'lost' ? { ...renewed, state } : renewed
      },
      () => (last ? 'last renewal' : 'renewal'),
    )
    return answer
  }

  return checkingOptions({
    name,
    contract: 1,
    capabilities,

    async acquire(request, call) {
      const ttlMs = rounded(request.ttlMs)
      const { answer, token, unchanged } = await step<Granted | Refused>(
        request.key,
        call,
        // A record has room for one holder, so these stores lack the capability `limit`.
        (state, nowMs) => protocol.acquire(state, { ...request, ttlMs, limit: 1 }, nowMs, RULES),
        kindOf,
        (leftMs, { token }) => ({ is: 'held', because: 'new', holder: '', token, remainingMs: leftMs }),
      )
      if (answer.is === 'granted') return { ...answer, token }
      const isWorthWatching = answer.because === 'held' && unchanged && (await looksAbandoned(request.key, unchanged))
      return isWorthWatching ? { ...answer, looksAbandoned: true } : answer
    },

    async renew(leases, call) {
      checkOpen()
      return inParallel(leases, RENEWED_AT_ONCE, async (lease): Promise<RenewOutcome> => {
        try {
          return await renewOne(lease, call)
        } catch (cause) {
          if (leases.length === 1) throw cause
          return { is: 'unknown', cause }
        }
      })
    },

    async release({ key, claim }, call) {
      return (await step(key, call, (state, nowMs) => protocol.release(state, claim, nowMs))).answer
    },

    async withdraw(key, claim, call) {
      await step(key, call, (state, nowMs) => protocol.withdraw(state, claim, nowMs, RULES))
    },

    async inspect(key, call) {
      checkOpen()
      return shown(key, remember(key, await records.read(key, call)))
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
      yield* found.sort((a, b) => byText(a.key, b.key))
    },

    async revoke(key, { force = false } = {}, call) {
      let revoked: LeaseRecord | null = null
      const { answer } = await step<LeaseRecord | null>(key, call, (state, nowMs) => {
        const before = protocol.record(key, state, nowMs)
        const next = protocol.revoke(state, force, nowMs, RULES)
        // If the response to a forced revocation was lost, the retry finds the claim among the revoked claims.
        const isDone = state.ended.some((entry) => entry.revoked && entry.claim === revoked?.claim)
        if (next.answer) revoked = before
        else if (!isDone) revoked = null
        return { ...next, answer: revoked }
      })
      return answer
    },

    ...(records.watch === undefined
      ? {}
      : {
          watch: (key, { claim, signal }) =>
            closing.until(signal, (ended) =>
              wakeUps({
                clock,
                claim,
                signal: ended,
                records: (ending) => records.watch?.(key, ending) ?? [],
                read: () => records.read(key),
                availabilityOf: (read: Read | null) => {
                  const state = stateNow(key, remember(key, read))
                  const nowMs = clock.monoMs()
                  return { mayBeFree: protocol.mayBeFree(state, claim, nowMs), leftMs: state.expiresMs - nowMs }
                },
              }),
            ),
        }),

    isForgettable: (key, read) => protocol.isForgettable(stateNow(key, read), clock.monoMs()),

    async close() {
      if (closing.isClosed) return
      closing.close()
      await records.close()
    },
  })
}

/** Returns the error to throw. After a write with an unknown outcome, the outcome of the whole call is unknown. */
function afterUnknownWrite(error: unknown, unknownWrite: unknown): unknown {
  if (unknownWrite === undefined || (error instanceof StoreError && error.outcome === 'unknown')) return error
  return new StoreError(messageOf(unknownWrite), { outcome: 'unknown', cause: error })
}
