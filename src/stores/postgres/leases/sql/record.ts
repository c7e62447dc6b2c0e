// Describes a key for `inspect`, `list` and `revoke`. `RecordFields` in reply.ts names the elements of the result.
import { sql } from '../../../shared/sql/routine-text.js'
import { IS_HELD, IS_SHARED, msSince, msUntil } from './row.js'
import { FORCE_INDEX_LOOKUPS } from './settings.js'

export const RECORD_FUNCTION = sql`
-- record of protocol.ts: a key with its waiters and holders, as a JSON array.
create or replace function {function:record}(r {leases}, us bigint)
returns text language plpgsql stable ${FORCE_INDEX_LOOKUPS} as $body$
declare
  key_row alias for r;
  now_us alias for us;
  shared_holders json;
begin
  if ${IS_SHARED} then
    select json_agg(
      json_build_array(
        holder,
        claim,
        token,
        max_holders,
        ${msSince('granted_us')}, -- heldMs
        ${msUntil('expires_us')}, -- remainingMs
        meta,
        revoked
      ) order by token
    ) into shared_holders
    from {holders} where key = key_row.key and now_us < expires_us;
  end if;

  return json_build_array(
    key_row.key,
    ${IS_HELD}, -- isHeld
    key_row.holder,
    key_row.claim,
    key_row.token,
    key_row.ttl_ms,
    -- remainingMs
    case when ${IS_HELD} then ${msUntil('key_row.expires_us')} else 0 end,
    -- heldMs
    case when ${IS_HELD} then ${msSince('key_row.granted_us')} else 0 end,
    key_row.changes,
    key_row.revoked,
    key_row.meta,
    (
      -- waiters, each as [holder, waitedMs]
      select json_agg(json_build_array(holder, ${msSince('since_us')}) order by place)
      from {waiters} where key = key_row.key and fresh_us > now_us
    ),
    shared_holders
  )::text;
end $body$;
`
