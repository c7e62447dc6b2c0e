// Runs an uncontended acquire, renewal or release as a single statement. The slow path is a transaction that reads the
// row, applies protocol/protocol.ts and writes the row back, which takes twice as long. Each statement here either has
// the same result, or changes nothing, and the store then takes the slow path.
//
// A process reads the clock before its statement takes the write lock. If the process is paused in between, another
// process may write the key with a later time. So each statement requires that the row's last write (`at_ms`) is no
// later than the time that was read. This keeps the writes of a key in time order.
import type { Granted, ReleaseOutcome, RenewOutcome } from '../../../protocol/contract.js'
import type { SqliteDatabase, SqliteStatement } from '../driver/client.js'

/**
 * Takes (key, token, claim, holder, ttl, now, expiry, now, offset, token). The claim is the request's random id.
 * The SELECT follows the column order in schema.ts. Grants the key if:
 * - it is free, with no waiters (`queue`) and no withdrawn or revoked claims (`ended`),
 * - this claim has not just released it (`last_ended`), and
 * - the fencing token is above the key's last token, and above those of all deleted rows (`pruned_token`).
 */
const ACQUIRE_SQL = `INSERT INTO holdfast_lease
  SELECT ?, ?, ?, ?, ?, ?, ?, 0, 1, NULL, '', NULL, NULL, 0, ? FROM holdfast_file WHERE offset_ms = ? AND pruned_token < ?
  ON CONFLICT (key) DO UPDATE SET token = excluded.token, claim = excluded.claim, holder = excluded.holder,
    ttl_ms = excluded.ttl_ms, granted_ms = excluded.granted_ms, expires_ms = excluded.expires_ms, revoked = 0,
    changes = changes + 1, meta = NULL, at_ms = excluded.at_ms
  WHERE token < excluded.token AND expires_ms <= excluded.at_ms AND at_ms <= excluded.at_ms
    AND last_ended <> excluded.claim AND ended IS NULL AND queue IS NULL`

/** Takes (expiry, ttl, now, key, claim, now, now, offset). */
const RENEW_SQL = `UPDATE holdfast_lease SET expires_ms = max(expires_ms, ?), ttl_ms = ?, at_ms = ?
  WHERE key = ? AND claim = ? AND expires_ms > ? AND at_ms <= ? AND revoked = 0
    AND (SELECT offset_ms FROM holdfast_file) = ?`

/** Takes (now, key, claim, now, now, offset). */
const RELEASE_SQL = `UPDATE holdfast_lease SET claim = '', expires_ms = 0, revoked = 0, last_ended = claim, at_ms = ?
  WHERE key = ? AND claim = ? AND expires_ms > ? AND at_ms <= ? AND queue IS NULL
    AND (SELECT offset_ms FROM holdfast_file) = ?`

export interface FastAcquireRequest {
  readonly key: string
  readonly claim: string
  readonly holder: string
  readonly ttlMs: number
}

/**
 * `nowMs` is the machine's clock plus `offsetMs`. The file stores this offset, and the store raises it when the
 * machine's clock has been set back. `offsetMs` is a cached copy, so each statement checks that it still equals the
 * value in the file.
 */
export interface FastPathTime {
  readonly nowMs: number
  readonly offsetMs: number
}

const RELEASED: ReleaseOutcome = { is: 'released' }

/** Each method returns undefined, with nothing changed, if the fast path does not apply. */
export class FastPath {
  readonly #acquire: SqliteStatement
  readonly #renew: SqliteStatement
  readonly #release: SqliteStatement

  constructor(db: SqliteDatabase) {
    this.#acquire = db.prepare(ACQUIRE_SQL)
    this.#renew = db.prepare(RENEW_SQL)
    this.#release = db.prepare(RELEASE_SQL)
  }

  acquire(
    { key, claim, holder, ttlMs }: FastAcquireRequest,
    token: number,
    { nowMs, offsetMs }: FastPathTime,
  ): Granted | undefined {
    const expiresMs = nowMs + ttlMs
    const { changes } = this.#acquire.run(key, token, claim, holder, ttlMs, nowMs, expiresMs, nowMs, offsetMs, token)
    return changes === 0 ? undefined : { is: 'granted', token, ttlMs }
  }

  renew(key: string, claim: string, ttlMs: number, { nowMs, offsetMs }: FastPathTime): RenewOutcome | undefined {
    const { changes } = this.#renew.run(nowMs + ttlMs, ttlMs, nowMs, key, claim, nowMs, nowMs, offsetMs)
    return changes === 0 ? undefined : { is: 'renewed', ttlMs }
  }

  release(key: string, claim: string, { nowMs, offsetMs }: FastPathTime): ReleaseOutcome | undefined {
    const { changes } = this.#release.run(nowMs, key, claim, nowMs, nowMs, offsetMs)
    return changes === 0 ? undefined : RELEASED
  }
}
