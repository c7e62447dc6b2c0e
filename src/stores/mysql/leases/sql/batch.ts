// SQL fragments for the stored procedures that acquire, renew and release a batch of leases (see ../request.ts). Bulk
// statements handle the common case for all keys, and a loop then decides the remaining requests one by one.
//
// A bulk statement changes existing rows with INSERT ... SELECT ... ON DUPLICATE KEY UPDATE, because a plain UPDATE
// cannot skip locked rows. It reports only how many rows it changed. So if any request remains, a cursor selects those
// whose rows do not show the statement's effect.
import { commentedNumber, sql } from '../../../shared/sql/routine-text.js'
import { NOW_US_SQL } from '../../driver/names.js'
import { FIELD_INDEX } from '../request.js'
import { FAIL_IF_ROLLED_BACK, LOCK_TIMEOUT } from './transaction.js'

const REQUEST_COLUMNS = {
  ordinal: 'FOR ORDINALITY',
  key_hex: `VARCHAR(1024) CHARACTER SET ascii PATH '$[${FIELD_INDEX.key}]'`,
  claim_hex: `VARCHAR(510) CHARACTER SET ascii PATH '$[${FIELD_INDEX.claim}]'`,
  ttl_ms: `BIGINT PATH '$[${FIELD_INDEX.ttlMs}]'`,
  is_last: `INT EXISTS PATH '$[${FIELD_INDEX.isLast}]'`,
  poll_ms: `BIGINT PATH '$[${FIELD_INDEX.pollMs}]'`,
  holder_index: `INT PATH '$[${FIELD_INDEX.holderIndex}]'`,
  has_options: `INT EXISTS PATH '$[${FIELD_INDEX.replaces}]'`,
}

export function requestsTable(...columns: readonly (keyof typeof REQUEST_COLUMNS)[]): string {
  const definitions = columns.map((column) => `${column} ${REQUEST_COLUMNS[column]}`)
  return sql`
JSON_TABLE(p_requests, '$[*]' COLUMNS (
  ${definitions.join(',\n')}
)) request
`
}

/** Looks up each request's row by its key. With another plan, the server could lock the rows of other keys. */
export const JOIN_KEY_ROWS =
  'STRAIGHT_JOIN {leases} key_row FORCE INDEX (PRIMARY) ON key_row.lease_key = UNHEX(request.key_hex)'

/**
 * MySQL needs `OF key_row`, since the join has a second table. MariaDB does not support that clause, so it is in a
 * comment that only MySQL executes.
 */
export const LOCK_KEY_ROWS = 'FOR UPDATE /*!80000 OF key_row */ SKIP LOCKED'

/** ON DUPLICATE KEY UPDATE reports two affected rows for each row that it changes. */
export const ROWS_PER_REQUEST = commentedNumber(2, 'affected rows per request')

export const HAS_REMAINING_REQUESTS = `v_affected_rows < ${ROWS_PER_REQUEST} * p_batch_size`

export const BATCH_VARIABLES = sql`
DECLARE v_now_us BIGINT;
DECLARE v_affected_rows, v_is_at_end INT DEFAULT 0;
DECLARE v_answers LONGTEXT CHARACTER SET ascii DEFAULT '';
-- One remaining request, and its answer.
DECLARE v_ordinal, v_code INT DEFAULT 0;
DECLARE v_key VARBINARY(512);
DECLARE v_claim VARBINARY(255);
`

/** Opens the block of a bulk statement. After a lock timeout, its requests remain, and are decided one by one. */
export const SKIP_AFTER_LOCK_TIMEOUT = sql`
DECLARE EXIT HANDLER FOR ${LOCK_TIMEOUT} BEGIN
  ${FAIL_IF_ROLLED_BACK}
END;
`

/** The longest time that a bulk renewal or release may take. */
export const BULK_SLACK_US = commentedNumber(250_000, 'slack')

export const runBulkWithinSlack = (statement: string): string => sql`
-- The bulk statement reads the clock before it locks the rows, and a lease could expire in between. So it skips
-- the leases that expire within the slack, and is undone if it takes longer.
-- Afterwards v_now_us is the time that the statement used, or 0 if it did not run or was undone for taking too long.
SET v_now_us = 0;
IF p_batch_size > 1 THEN
  SET v_now_us = ${NOW_US_SQL};
  BEGIN
    ${SKIP_AFTER_LOCK_TIMEOUT}
    ${statement}
    SET v_affected_rows = ROW_COUNT();
  END;
  IF ${NOW_US_SQL} > v_now_us + ${BULK_SLACK_US} THEN
    ROLLBACK AND NO CHAIN NO RELEASE;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    START TRANSACTION;
    SET v_now_us = 0, v_affected_rows = 0;
  END IF;
END IF;
`

/** The procedure must declare the cursor `v_remaining`, and a NOT FOUND handler that sets `v_is_at_end`. */
export const forEachRemainingRequest = (variables: string, body: string): string => sql`
IF ${HAS_REMAINING_REQUESTS} THEN
  OPEN v_remaining;
  each_request: LOOP
    FETCH v_remaining INTO ${variables};
    IF v_is_at_end THEN
      LEAVE each_request;
    END IF;
    ${body}
  END LOOP;
  CLOSE v_remaining;
END IF;
`
