// MySQL cannot notify a waiting process that a key is free, so the process polls this stored procedure, which locks
// nothing. A reservation keeps a free key for the first waiter in its queue.
import { sql } from '../../../shared/sql/routine-text.js'
import { SHARED_CLAIM } from '../../../shared/sql/shared-holders.js'
import { NOW_US_SQL } from '../../driver/names.js'
import { requestsTable } from './batch.js'
import { hasRoom, SMALLEST_WAITER_LIMIT, WAITERS_WITH_LIMITS } from './limit.js'
import { COMMIT_TRANSACTION, PREPARE_SESSION, START_TRANSACTION } from './transaction.js'

const WAITER_LIMIT = sql`
(
  -- (taken as the highest if the claim is not queued, since a needless wake-up is harmless)
  SELECT ${SMALLEST_WAITER_LIMIT}
  FROM ${WAITERS_WITH_LIMITS}
  WHERE waiter.lease_key = key_row.lease_key AND waiter.claim = UNHEX(request.claim_hex)
)
`

const HAS_ROOM = hasRoom({
  key: 'key_row.lease_key',
  keyClaim: 'key_row.claim',
  claim: 'UNHEX(request.claim_hex)',
  limit: WAITER_LIMIT,
})

export const POLL = sql`
CREATE PROCEDURE {procedure:look}(IN p_requests LONGTEXT CHARACTER SET ascii) SQL SECURITY INVOKER
BEGIN
  -- mayBeFree of protocol.ts, for a batch. Returns the ordinals of the claims whose acquire could succeed.
  ${PREPARE_SESSION}
  BEGIN
    DECLARE v_now_us BIGINT;
    ${START_TRANSACTION}

    SET v_now_us = ${NOW_US_SQL};
    SELECT request.ordinal AS place
    FROM ${requestsTable('ordinal', 'key_hex', 'claim_hex')}
    LEFT JOIN {leases} key_row ON key_row.lease_key = UNHEX(request.key_hex)
    WHERE CASE
      -- The key has no row.
      WHEN key_row.lease_key IS NULL THEN 1
      -- It has an exclusive holder.
      WHEN key_row.claim NOT IN ('', '${SHARED_CLAIM}') AND v_now_us < key_row.expires_us THEN 0
      -- It is free, and no reservation is running.
      WHEN (key_row.claim = '' OR key_row.expires_us <= v_now_us)
        AND (key_row.more = 0 OR v_now_us >= key_row.reserved_us) THEN 1
      ELSE ${HAS_ROOM}
    END;

    ${COMMIT_TRANSACTION}
  END;
END
`
