// Simulates a process of Holdfast 1.6.0 that shares the file. The statements are copied from that release, so do not
// update them.
import type { Clock } from '../../../../src/core/clock.js'
import type { SqliteDatabase } from '../../../../src/stores/sqlite/index.js'

const ACQUIRE = `INSERT INTO holdfast_lease
  SELECT ?, ?, ?, ?, ?, ?, ?, 0, 1, NULL, '', NULL, NULL, 0, ? FROM holdfast_file WHERE offset_ms = ? AND pruned_token < ?
  ON CONFLICT (key) DO UPDATE SET token = excluded.token, claim = excluded.claim, holder = excluded.holder,
    ttl_ms = excluded.ttl_ms, granted_ms = excluded.granted_ms, expires_ms = excluded.expires_ms, revoked = 0,
    changes = changes + 1, meta = NULL, at_ms = excluded.at_ms
  WHERE token < excluded.token AND expires_ms <= excluded.at_ms AND at_ms <= excluded.at_ms
    AND last_ended <> excluded.claim AND ended IS NULL AND queue IS NULL`

const RENEW = `UPDATE holdfast_lease SET expires_ms = max(expires_ms, ?), ttl_ms = ?, at_ms = ?
  WHERE key = ? AND claim = ? AND expires_ms > ? AND at_ms <= ? AND revoked = 0
    AND (SELECT offset_ms FROM holdfast_file) = ?`

const RAISE_OFFSET = 'UPDATE holdfast_file SET offset_ms = ?'

const BEGIN_RUN = `INSERT INTO holdfast_record
  (key, state, fingerprint, claim, holder, token, attempt, after_unknown, term_ms, keep_ms, end_is, end_text)
  SELECT ?, 1, ?, ?, ?, ?, 1, 0, ?, ?, 0, NULL FROM holdfast_file WHERE pruned_token < ?
  ON CONFLICT (key) DO NOTHING`

const FINISH_RUN = `UPDATE holdfast_record SET state = 2, term_ms = 0, keep_ms = ?, end_is = ?, end_text = ?
  WHERE key = ? AND claim = ? AND state = 1 AND keep_ms > ?`

/** Each method returns whether it has succeeded. */
export interface OlderProcess {
  acquire(key: string): boolean
  renew(key: string): boolean
  begin(key: string): boolean
  finish(key: string): boolean
}

/** `ttlMs` is also the retention of its records. */
export function createOlderProcess(db: SqliteDatabase, clock: Clock, ttlMs: number): OlderProcess {
  const claim = 'older'
  const holder = 'a process of 1.6.0'
  const changesRow = (sql: string, ...values: unknown[]) => Number(db.prepare(sql).run(...values).changes) > 0

  /** Raises the offset if the key's last write lies in the future. Version 1.6.0 extends no lease when it does so. */
  function readTimeAndRaiseOffset(key: string) {
    const load = db.prepare('SELECT offset_ms, at_ms FROM holdfast_file LEFT JOIN holdfast_lease ON key = ?')
    const row = load.get(key) as { offset_ms: number; at_ms: number | null }

    const offsetMs = Math.max(row.offset_ms, (row.at_ms ?? 0) - clock.wallMs())
    if (offsetMs > row.offset_ms) changesRow(RAISE_OFFSET, offsetMs)

    const nowMs = clock.wallMs() + offsetMs
    return { nowMs, offsetMs, token: nowMs * 1_000 + 999 }
  }

  return {
    acquire(key) {
      const { nowMs, offsetMs, token } = readTimeAndRaiseOffset(key)
      return changesRow(ACQUIRE, key, token, claim, holder, ttlMs, nowMs, nowMs + ttlMs, nowMs, offsetMs, token)
    },
    renew(key) {
      const { nowMs, offsetMs } = readTimeAndRaiseOffset(key)
      return changesRow(RENEW, nowMs + ttlMs, ttlMs, nowMs, key, claim, nowMs, nowMs, offsetMs)
    },
    begin(key) {
      const { nowMs, token } = readTimeAndRaiseOffset(key)
      return changesRow(BEGIN_RUN, key, 'f', claim, holder, token, nowMs + ttlMs, nowMs + 2 * ttlMs, token)
    },
    finish(key) {
      const { nowMs } = readTimeAndRaiseOffset(key)
      return changesRow(FINISH_RUN, nowMs + ttlMs, 1, '1', key, claim, nowMs)
    },
  }
}
