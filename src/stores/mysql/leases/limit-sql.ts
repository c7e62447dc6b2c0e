// SQL for keys that can have several holders at once. Each request has a `limit`: with a limit of 3, it shares the key
// with at most two other holders (see `protocol/limit.ts`). Each holder has a row in the table {holders}, and the key's
// row in {leases} has the claim SHARED. schema.ts replaces the names in braces.
//
// These fragments run inside the procedures of one-key-sql.ts, after the key's row has been locked and read into the
// `v_` variables. `v_us` is the current time, and `p_` marks a parameter of the procedure.
import { LIMIT_MAX } from '../../../protocol/contract.js'
import { SHARED } from '../../shared/sql/shared-rows.js'

/** Whether the key is currently held through requests with a limit above 1. */
export const IS_SHARED = `v_claim = '${SHARED}' AND v_us < v_expires`

/**
 * Joins the waiters with their limits. The limits have their own table, so that the upgrade from schema version 1 needs
 * no new column, and thus no ALTER privilege.
 *
 * A request writes the same `fresh_us` (the expiry of its queue entry) to both tables. A limit with another `fresh_us`
 * is left over from an earlier request, and the join ignores it.
 */
export const WAITERS =
  '{waiters} w LEFT JOIN {waiterLimits} q ON q.lease_key = w.lease_key AND q.claim = w.claim AND q.fresh_us = w.fresh_us'

/**
 * Whether the limits allow the claim to become a holder. Waiters ahead of the claim count as holders. The caller must
 * check that the key has no exclusive holder.
 */
export function hasRoom(of: { key: string; keyClaim: string; claim: string; limit: string }): string {
  const holders = `FROM {holders} s WHERE ${of.keyClaim} = '${SHARED}' AND s.lease_key = ${of.key} AND v_us < s.expires_us`
  const ahead = `FROM ${WAITERS} WHERE w.lease_key = ${of.key} AND w.fresh_us > v_us
        AND w.place < (SELECT COALESCE(MIN(own.place), ~0) FROM {waiters} own WHERE own.lease_key = ${of.key} AND own.claim = ${of.claim})`
  return `(SELECT COUNT(*) ${holders}) + (SELECT COUNT(*) ${ahead})
      < LEAST(${of.limit}, (SELECT COALESCE(MIN(s.max_holders), ${LIMIT_MAX}) ${holders}),
        (SELECT COALESCE(MIN(COALESCE(q.max_holders, 1)), ${LIMIT_MAX}) ${ahead}))`
}

/** Records the limit of a request that has joined the queue. */
export const QUEUE_LIMIT = `DELETE FROM {waiterLimits} WHERE lease_key = p_key AND (claim = p_claim OR fresh_us <= v_us);
        INSERT INTO {waiterLimits} (lease_key, claim, fresh_us, max_holders) VALUES (p_key, p_claim, v_us + 2000 * p_poll, p_limit);`

/** Reads the unexpired lease of p_claim. v_own_token stays NULL if it has none. */
export const READ_HOLDER = `SELECT token, revoked OR v_revoked INTO v_own_token, v_own_revoked FROM {holders}
      WHERE lease_key = p_key AND claim = p_claim AND v_us < expires_us;`

/**
 * Adds a holder. `revoke` sets `revoked` only on the key's row, and a new grant clears that flag. The existing holders
 * must stay revoked, so the flag is first copied to their rows.
 */
export const SHARE = `DELETE FROM {holders} WHERE lease_key = p_key AND (expires_us <= v_us OR NOT (${IS_SHARED}));
      IF v_revoked THEN UPDATE {holders} SET revoked = 1 WHERE lease_key = p_key; END IF;
      INSERT INTO {holders} (lease_key, claim, holder, token, max_holders, granted_us, expires_us, meta)
        VALUES (p_key, p_claim, p_holder, v_next, p_limit, v_us, v_us + p_ttl * 1000, p_meta);
      IF v_more THEN DELETE FROM {waiterLimits} WHERE lease_key = p_key AND claim = p_claim; END IF;`

/** Removes a holder. The key becomes free when its last holder is removed. */
export const unshare = (
  claim: string,
): string => `DELETE FROM {holders} WHERE lease_key = p_key AND claim = ${claim} AND v_us < expires_us;
    IF ROW_COUNT() > 0 THEN
      SELECT GREATEST(v_us, COALESCE(MAX(expires_us), 0)), ${claim} INTO v_expires, v_last_ended FROM {holders} WHERE lease_key = p_key;
      IF v_expires = v_us THEN SET v_claim = '', v_revoked = 0; END IF;
      UPDATE {leases} SET claim = v_claim, revoked = v_revoked, expires_us = v_expires, last_ended = v_last_ended WHERE lease_key = p_key;
    END IF;`

/**
 * Renews the lease of p_claim. A normal renewal never shortens the lease. The holder's final renewal (p_is_last) sets
 * the lease to expire p_ttl from now, even if the previous expiry was later.
 */
export const RENEW_SHARED = `UPDATE {holders} SET expires_us = GREATEST(IF(p_is_last, 0, expires_us), v_us + p_ttl * 1000)
        WHERE lease_key = p_key AND claim = p_claim;
      IF p_is_last THEN SELECT MAX(expires_us) INTO v_expires FROM {holders} WHERE lease_key = p_key; END IF;
      UPDATE {leases} SET expires_us = GREATEST(v_expires, v_us + p_ttl * 1000), ttl_ms = p_ttl WHERE lease_key = p_key;`
