// Closes the store's tables to the roles of an HTTP API. Supabase and Neon offer all tables of `public` over HTTP and
// grant these roles all rights on new tables, and a claim is a secret: a client that knows it can release the lease.
import { literal } from './names.js'

const ROLES = "('anon', 'anonymous', 'authenticated')"

/** How long the change may wait for a table lock, since renewals queue behind it. */
const LOCK_TIMEOUT_MS = 200

/**
 * The SQL that closes `tables`, given by their quoted names. It does nothing if the current role does not own them, or
 * if others have them locked: the next process that starts tries again. Revoking is not enough, since a later `grant
 * ... on all tables` would open them: the policy keeps these roles out even then, and admits all others.
 */
export const closedToHttp = (tables: readonly string[]): string =>
  `do ${literal(`declare
  api text := (select string_agg(quote_ident(rolname), ', ') from pg_roles where rolname in ${ROLES});
  before text := current_setting('lock_timeout');
  t regclass;
begin
  if api is null then return; end if;
  perform set_config('lock_timeout', '${LOCK_TIMEOUT_MS}', true);
  for t in select oid from pg_class where oid = any(array[${tables.map((table) => `to_regclass(${literal(table)})`).join(', ')}])
    and not relrowsecurity and pg_has_role(relowner, 'usage')
  loop
    execute format('revoke all on %s from %s', t, api);
    execute format('drop policy if exists holdfast on %s', t);
    execute format('create policy holdfast on %s using (current_user not in %s)', t, ${literal(ROLES)});
    execute format('alter table %s enable row level security', t);
  end loop;
  perform set_config('lock_timeout', before, true);
exception when lock_not_available then null;
end`)}`
