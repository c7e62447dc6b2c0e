// Keeps Holdfast's tables out of the HTTP APIs of Supabase and Neon. These services expose all tables of `public` over
// HTTP, and grant the API's roles (`ROLES`) all privileges on new tables. Any HTTP client could then read a lease's
// claim and use it to release the lease.
import type { Executor } from '../../shared/sql/driver.js'
import { literal } from './names.js'

const ROLES = "('anon', 'anonymous', 'authenticated')"

/** While a statement waits for a table lock, it blocks lease renewals in that table. So the wait is short. */
const LOCK_TIMEOUT_MS = 200

/**
 * The `from` and `where` clauses of a query for the tables that have no row security, if an API role exists. A table
 * with row security is left alone, because an application may rely on a later grant, for example by inheriting it.
 */
const openSql = (tables: readonly string[]): string =>
  `from pg_class where oid = any(array[${tables.map((table) => `to_regclass(${literal(table)})`).join(', ')}])
    and not relrowsecurity and exists (select from pg_roles where rolname in ${ROLES})`

/** Returns those of `tables` that `denyApiRolesSql` still has to close. */
export async function openTables(executor: Executor, tables: readonly string[]): Promise<string[]> {
  const { rows } = await executor.query(`select oid::regclass::text as name ${openSql(tables)}`)
  return rows.map(([name]) => String(name))
}

/**
 * Returns SQL that revokes the API roles' privileges on `tables`, whose names must be quoted. A later `grant ... on all
 * tables` would restore the privileges, so the SQL also adds a row security policy against these roles. The SQL does
 * nothing if the current role does not own the tables, or if the tables are locked.
 */
export const denyApiRolesSql = (tables: readonly string[]): string =>
  `do ${literal(`declare
  api text := (select string_agg(quote_ident(rolname), ', ') from pg_roles where rolname in ${ROLES});
  before text := current_setting('lock_timeout');
  t regclass;
begin
  if api is null then return; end if;
  perform set_config('lock_timeout', '${LOCK_TIMEOUT_MS}', true);
  for t in select oid ${openSql(tables)}
    and pg_has_role(relowner, 'usage')
  loop
    execute format('revoke all on %s from %s', t, api);
    execute format('drop policy if exists holdfast on %s', t);
    execute format('create policy holdfast on %s using (current_user not in %s)', t, ${literal(ROLES)});
    execute format('alter table %s enable row level security', t);
  end loop;
  perform set_config('lock_timeout', before, true);
exception when lock_not_available then null;
end`)}`
