// Cancels a request for a lease (a claim) whose client has stopped waiting, or does not know whether its acquire was
// applied.
import { RESULT_CODE } from '../../../shared/result-codes.js'
import { sql } from '../../../shared/sql/routine-text.js'
import { NOW_US_SQL } from '../../driver/names.js'
import { FORCE_INDEX_LOOKUPS, REQUIRE_READ_COMMITTED, SET_LOCK_TIMEOUT } from './settings.js'

export const WITHDRAW_FUNCTION = sql`
-- withdraw of protocol.ts: ends a claim, whether it holds the key, is queued, or has not arrived yet.
create or replace function {function:withdraw}(k text, c text, keep_ms bigint, wait text, out plain text)
language plpgsql ${FORCE_INDEX_LOOKUPS} as $body$
declare
  request_key alias for k;
  request_claim alias for c;
  ended_retention_ms alias for keep_ms;
  lock_wait_ms alias for wait;
  key_row {leases};
  now_us bigint;
begin
  ${REQUIRE_READ_COMMITTED}
  ${SET_LOCK_TIMEOUT}
  key_row := {function:lock}(request_key, true /* may_wait */);
  now_us := ${NOW_US_SQL};
  key_row := {function:forget}(key_row, request_claim, now_us, ended_retention_ms, false /* by_revocation */);
  key_row := {function:freed}(key_row, now_us);
  perform {function:write}(key_row);
  plain := '${RESULT_CODE.ok}'; -- ok
end $body$;
`
