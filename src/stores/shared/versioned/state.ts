// Converts between a key's stored record and the `KeyState` that the lease rules in protocol.ts work on.
//
// The rules need an expiry time, but processes share no clock, so a record stores a TTL instead. Each process counts it
// on its own monotonic clock, from when it first saw the latest heartbeat (a grant or renewal).
import { ENDED_RETENTION_MS, emptyKeyState, type KeyState } from '../../../protocol/protocol.js'
import type { RecordSnapshot, StoredRecord, WriteKind } from './backend.js'
import type { HeartbeatTracker } from './heartbeat-tracker.js'

/** A record keeps at most this many withdrawn claims (cancelled requests) in `ended`, so that it stays small. */
const ENDED_CLAIMS_MAX = 64

/**
 * An empty `claim` means that the key has no holder.
 *
 * If a holder finishes before its `minHoldMs` is over, its last renewal sets `keptUntilMs`. That is the wall-clock time
 * at which the key becomes free, so a new process need not wait a full TTL.
 */
export function toKeyState(
  key: string,
  snapshot: RecordSnapshot | null,
  heartbeats: HeartbeatTracker,
  now: ClockReading,
): KeyState {
  if (snapshot === null) return emptyKeyState()

  const { record, beat } = snapshot
  const { keptUntilMs = Number.POSITIVE_INFINITY } = record
  const { firstSeenAtMs, endedSeenAtMs } = heartbeats.observe(key, beat, record.ended)
  const retentionMs = Math.max(ENDED_RETENTION_MS, 2 * record.ttlMs)
  const ttlEndMonoMs = firstSeenAtMs + record.ttlMs
  const minHoldEndMonoMs = now.monoMs + keptUntilMs - now.wallMs
  // For display only: the holder's wall clock may differ from ours.
  const grantAgeMs = now.wallMs - record.grantedAtMs

  return {
    ...emptyKeyState(record.token),
    claim: record.claim,
    holder: record.holder,
    ttlMs: record.ttlMs,
    grantedMs: Math.min(firstSeenAtMs, firstSeenAtMs - grantAgeMs),
    expiresMs: record.claim === '' ? 0 : Math.min(ttlEndMonoMs, minHoldEndMonoMs),
    revoked: record.revoked,
    changes: record.changes,
    meta: record.meta,
    lastEnded: record.lastEnded,
    ended: record.ended.map(({ claim, revoked }) => ({
      claim,
      revoked,
      untilMs: (endedSeenAtMs.get(claim) ?? firstSeenAtMs) + retentionMs,
    })),
  }
}

/**
 * Waiters restart their countdown of the record's TTL at each grant or renewal, so those writes store the lease's
 * remaining time as the TTL. For example, a lease with 20 s left is renewed with a TTL of 5 s. The record then says
 * 20 s, and the lease is not shortened.
 */
export function toStoredRecord(
  state: KeyState,
  previous: StoredRecord | undefined,
  kind: WriteKind,
  now: ClockReading,
): StoredRecord {
  const isHeartbeat = kind !== 'other'
  // Round to µs first, so that a floating-point error is not rounded up to a whole ms.
  const remainingMs = Math.ceil(Math.round((state.expiresMs - now.monoMs) * 1e3) / 1e3)

  let keptUntilMs: number | undefined
  if (kind === 'last renewal') keptUntilMs = now.wallMs + remainingMs
  else if (!isHeartbeat) keptUntilMs = previous?.keptUntilMs
  const hasHolder = state.claim !== ''
  const minHoldField = hasHolder && keptUntilMs !== undefined ? { keptUntilMs } : {}

  return {
    claim: state.claim,
    holder: state.holder,
    ttlMs: isHeartbeat ? remainingMs : (previous?.ttlMs ?? 0),
    token: state.token,
    changes: state.changes,
    grantedAtMs: kind === 'grant' ? now.wallMs : (previous?.grantedAtMs ?? 0),
    beats: (previous?.beats ?? 0) + (isHeartbeat ? 1 : 0),
    revoked: state.revoked,
    meta: state.meta,
    lastEnded: state.lastEnded,
    ...minHoldField,
    ended: state.ended.slice(-ENDED_CLAIMS_MAX).map(({ claim, revoked }) => ({ claim, revoked })),
  }
}

/** The same instant on both clocks of this process. */
export interface ClockReading {
  readonly monoMs: number
  readonly wallMs: number
}
