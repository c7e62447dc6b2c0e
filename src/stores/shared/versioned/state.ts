// Converts between a key's stored record and the state that protocol.ts works on. The times in that state are on this
// process's monotonic clock.
import { ENDED_RETENTION_MS, emptyKeyState, type KeyState } from '../../../protocol/protocol.js'
import type { RecordSnapshot, StoredRecord, WriteKind } from './backend.js'
import type { HeartbeatTracker } from './heartbeat-tracker.js'

/** A record keeps at most this many withdrawn claims, so that it stays small. */
const ENDED_MAX = 64

/**
 * Returns the state of a key as this process sees it.
 *
 * `beat` is an opaque value that changes with every grant and renewal. The lease expires one TTL after this process
 * first saw the current value.
 *
 * `keptUntilMs` is set only by a final renewal, which keeps the key locked for the rest of `minHoldMs`. It is the
 * wall-clock time at which the key becomes free, so a new process need not wait a full TTL.
 */
export function toKeyState(
  key: string,
  read: RecordSnapshot | null,
  heartbeats: HeartbeatTracker,
  at: ClockReading,
): KeyState {
  if (read === null) return emptyKeyState()
  const { record, beat } = read
  const { keptUntilMs = Number.POSITIVE_INFINITY } = record
  const { sinceMs, ended } = heartbeats.observe(key, beat, record.ended)
  const retentionMs = Math.max(ENDED_RETENTION_MS, 2 * record.ttlMs)
  return {
    ...emptyKeyState(record.token),
    claim: record.claim,
    holder: record.holder,
    ttlMs: record.ttlMs,
    // For display only: the holder's wall clock may differ from ours.
    grantedMs: Math.min(sinceMs, sinceMs - (at.wallMs - record.grantedAtMs)),
    expiresMs: record.claim === '' ? 0 : Math.min(sinceMs + record.ttlMs, at.monoMs + keptUntilMs - at.wallMs),
    revoked: record.revoked,
    changes: record.changes,
    meta: record.meta,
    lastEnded: record.lastEnded,
    ended: record.ended.map(({ claim, revoked }) => ({
      claim,
      revoked,
      untilMs: (ended.get(claim) ?? sinceMs) + retentionMs,
    })),
  }
}

/**
 * Returns the record to store for a state. Waiters restart their countdown of the record's TTL at each grant or
 * renewal, so those writes store the lease's remaining time as the TTL. For example, a lease with 20 s left is renewed
 * with a TTL of 5 s. The record then says 20 s, and the lease is not shortened. Other writes keep the stored TTL.
 */
export function toStoredRecord(
  state: KeyState,
  before: StoredRecord | undefined,
  kind: WriteKind,
  at: ClockReading,
): StoredRecord {
  const isBeat = kind !== 'other'
  const leftMs = Math.ceil(Math.round((state.expiresMs - at.monoMs) * 1e3) / 1e3)
  const keptUntilMs = kind === 'last renewal' ? at.wallMs + leftMs : isBeat ? undefined : before?.keptUntilMs
  return {
    claim: state.claim,
    holder: state.holder,
    ttlMs: isBeat ? leftMs : (before?.ttlMs ?? 0),
    token: state.token,
    changes: state.changes,
    grantedAtMs: kind === 'grant' ? at.wallMs : (before?.grantedAtMs ?? 0),
    beats: (before?.beats ?? 0) + (isBeat ? 1 : 0),
    revoked: state.revoked,
    meta: state.meta,
    lastEnded: state.lastEnded,
    ...(keptUntilMs === undefined || state.claim === '' ? {} : { keptUntilMs }),
    ended: state.ended.slice(-ENDED_MAX).map(({ claim, revoked }) => ({ claim, revoked })),
  }
}

/** The same instant on both clocks of this process. */
export interface ClockReading {
  readonly monoMs: number
  readonly wallMs: number
}
