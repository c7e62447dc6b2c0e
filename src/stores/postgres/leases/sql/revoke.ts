// Revokes the leases of all holders of a key.
import { sql } from '../../../shared/sql/routine-text.js'
import { NOW_US_SQL } from '../../driver/names.js'
import { IS_SHARED } from './row.js'
import { FORCE_INDEX_LOOKUPS, REQUIRE_READ_COMMITTED, SET_LOCK_TIMEOUT } from './settings.js'

export const REVOKE_FUNCTION = sql`
-- revoke of protocol.ts. With force, the key is free immediately. Without, its holders cannot renew their leases.
-- Returns the record from before the revocation, or JSON null if the key was free.
create or replace function {function:revoke}(
  k text, force boolean, keep_ms bigint, wait text, out plain text
) language plpgsql ${FORCE_INDEX_LOOKUPS} as $body$
declare
  request_key alias for k;
  ended_retention_ms alias for keep_ms;
  lock_wait_ms alias for wait;
  shared_claim text;
  key_row {leases};
  now_us bigint;
begin
  ${REQUIRE_READ_COMMITTED}
  ${SET_LOCK_TIMEOUT}
  plain := 'null';
  select * into key_row from {leases} where key = request_key for no key update;
  now_us := ${NOW_US_SQL};
  if not found or key_row.claim = '' or now_us >= key_row.expires_us then
    return;
  end if;

  plain := {function:record}(key_row, now_us);
  if force then
    if ${IS_SHARED} then
      for shared_claim in
        select claim from {holders} where key = request_key and now_us < expires_us order by token
      loop
        key_row := {function:forget}(key_row, shared_claim, now_us, ended_retention_ms, true /* by_revocation */);
      end loop;
    else
      key_row := {function:forget}(key_row, key_row.claim, now_us, ended_retention_ms, true /* by_revocation */);
    end if;
    key_row := {function:freed}(key_row, now_us);
  else
    key_row.revoked := true;
  end if;
  perform {function:write}(key_row);
end $body$;
`
