// The read-only stored procedures behind `inspect`, `list` and `serverId`. They lock nothing. A record describes a key:
// its lease, its waiters, and all its holders if it is shared (a semaphore).
import { sql } from '../../../shared/sql/routine-text.js'
import { SHARED_CLAIM } from '../../../shared/sql/shared-holders.js'
import { NOW_US_SQL } from '../../driver/names.js'
import { COMMIT_TRANSACTION, PREPARE_SESSION, START_TRANSACTION } from './transaction.js'

/**
 * Selects the records of `keyRows`, a table or subquery, for `parseLeaseRecords` in ../reply.ts. The join with `part`
 * puts waiters and holders in separate rows: 2 waiters and 3 holders give 5 rows, instead of every combination.
 */
const selectRecords = (keyRows: string, condition = 'TRUE'): string => sql`
-- A key has one row for each waiter (at least one row), and a shared key also has one for each holder.
-- Numbers are sent as text, so that no client rounds them.
SELECT
  CAST(v_now_us AS CHAR) AS at_us,
  key_row.lease_key AS lease_key,
  CAST(key_row.token AS CHAR) AS token,
  key_row.claim AS claim,
  key_row.holder AS holder,
  CAST(key_row.ttl_ms AS CHAR) AS ttl_ms,
  CAST(key_row.granted_us AS CHAR) AS granted_us,
  CAST(key_row.expires_us AS CHAR) AS expires_us,
  key_row.revoked AS revoked,
  CAST(key_row.changes AS CHAR) AS changes,
  key_row.meta AS meta,
  waiter.holder AS waiter,
  CAST(waiter.since_us AS CHAR) AS since_us,
  shared.claim AS s_claim,
  shared.holder AS s_holder,
  CAST(shared.token AS CHAR) AS s_token,
  shared.max_holders AS s_limit,
  shared.meta AS s_meta,
  CAST(shared.granted_us AS CHAR) AS s_granted_us,
  CAST(shared.expires_us AS CHAR) AS s_expires_us,
  shared.revoked AS s_revoked
FROM ${keyRows} key_row
JOIN (SELECT 0 AS is_for_holders UNION ALL SELECT 1) part
  ON part.is_for_holders = 0 OR key_row.claim = '${SHARED_CLAIM}'
LEFT JOIN {waiters} waiter
  ON part.is_for_holders = 0 AND waiter.lease_key = key_row.lease_key AND waiter.fresh_us > v_now_us
LEFT JOIN {holders} shared
  ON part.is_for_holders = 1 AND shared.lease_key = key_row.lease_key AND shared.expires_us > v_now_us
WHERE ${condition}
ORDER BY key_row.lease_key, waiter.place, shared.token;
`

export const SELECT_RECORD = selectRecords('{leases}', 'key_row.lease_key = p_key')

export const INSPECT = sql`
CREATE PROCEDURE {procedure:inspect}(IN p_key VARBINARY(512)) SQL SECURITY INVOKER
BEGIN
  -- record of protocol.ts, for one key.
  ${PREPARE_SESSION}
  BEGIN
    DECLARE v_now_us BIGINT;
    ${START_TRANSACTION}

    SET v_now_us = ${NOW_US_SQL};
    ${SELECT_RECORD}

    ${COMMIT_TRANSACTION}
  END;
END
`

const PAGE_OF_KEYS = sql`
(
  SELECT * FROM {leases}
  WHERE lease_key > p_after_key
    -- UTF-8 has no byte FF, so this range is exactly the prefix.
    AND lease_key >= p_prefix AND lease_key < CONCAT(p_prefix, X'FF')
    AND (p_includes_free OR more OR (claim <> '' AND expires_us > v_now_us))
  ORDER BY lease_key LIMIT p_page_size
)
`

export const LIST = sql`
CREATE PROCEDURE {procedure:list}(
  IN p_after_key VARBINARY(512), IN p_prefix VARBINARY(512), IN p_includes_free INT, IN p_page_size INT
) SQL SECURITY INVOKER
BEGIN
  -- record of protocol.ts, for one page of keys, in the order of their bytes.
  ${PREPARE_SESSION}
  BEGIN
    DECLARE v_now_us BIGINT;
    ${START_TRANSACTION}

    SET v_now_us = ${NOW_US_SQL};
    ${selectRecords(PAGE_OF_KEYS)}

    ${COMMIT_TRANSACTION}
  END;
END
`

export const STORE_NAME = sql`
CREATE PROCEDURE {procedure:name}() SQL SECURITY INVOKER
BEGIN
  -- Returns the UUID that the tables got at their creation.
  ${PREPARE_SESSION}
  BEGIN
    DECLARE v_name CHAR(36);
    ${START_TRANSACTION}

    SELECT name INTO v_name FROM {meta};

    ${COMMIT_TRANSACTION}
    SELECT v_name AS name;
  END;
END
`
