// The tables and functions of the store of leases. No index covers a column that a renewal changes, and pages keep free
// space. So renewals are HOT updates, which stay in their page and need no vacuum.

import { StoreError } from '../../../core/errors.js'
import { checkOptions } from '../../../core/options.js'
import type { Executor } from '../../shared/sql/driver.js'
import type { Condition } from '../../shared/sql/schema.js'
import { VERSION, type VersionedSchema } from '../../shared/sql/schema-version.js'
import { beginInstallSql, existing, INSTALL_CALL, inspectTables, schemaCommand } from '../driver/catalog.js'
import type { PostgresDriver } from '../driver/driver.js'
import { classify, codeOf, FOREIGN_TABLE } from '../driver/failure.js'
import { denyApiRolesSql } from '../driver/http-api.js'
import { literal, type Names, namesOf, type PostgresNames, type Sql, STORE_OPTIONS } from '../driver/names.js'
import { LIMIT_FUNCTIONS } from './limit-sql.js'
import { ONE_KEY_FUNCTIONS } from './one-key-sql.js'
import { OPERATION_FUNCTIONS } from './operations-sql.js'

const TABLES: Sql = ({ leases, waiters, holders, ended, meta }) => `
create table if not exists ${leases} (
  key text collate "C" primary key,
  token bigint not null,
  claim text not null default '',
  holder text not null default '',
  ttl_ms bigint not null default 0,
  granted_us bigint not null default 0,
  expires_us bigint not null default 0,
  changes bigint not null default 0,
  revoked boolean not null default false,
  more boolean not null default false,
  watched boolean not null default false,
  reserved_us bigint not null default 0,
  last_ended text not null default '',
  meta text
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000,
  autovacuum_analyze_scale_factor = 0.2, autovacuum_vacuum_cost_delay = 1);

create table if not exists ${waiters} (
  key text collate "C" not null,
  place bigint not null,
  claim text not null,
  holder text not null,
  since_us bigint not null,
  poll_ms bigint not null,
  fresh_us bigint not null,
  max_holders int not null default 1,
  primary key (key, claim),
  unique (key, place)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000);

create table if not exists ${holders} (
  key text collate "C" not null,
  claim text not null,
  holder text not null,
  token bigint not null,
  max_holders int not null,
  granted_us bigint not null,
  expires_us bigint not null,
  revoked boolean not null default false,
  meta text,
  primary key (key, claim)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000);

create table if not exists ${ended} (
  key text collate "C" not null,
  claim text not null,
  until_us bigint not null,
  revoked boolean not null,
  primary key (key, claim)
);

create table if not exists ${meta} (
  one boolean primary key default true check (one),
  version int not null,
  pruned_token bigint not null default 0
);
insert into ${meta} (version) values (${VERSION}) on conflict (one) do nothing;
`

/**
 * Upgrades the tables of schema version 1. The version number in the meta table is not reliable, because that table may
 * have been dropped and created again. So version 1 is recognized by its table of waiters, which has `fresh_us` but
 * lacks `max_holders`.
 *
 * `alter table` needs a table lock, which blocks acquires from the moment it is requested until the commit. So this
 * step comes last in the transaction, and waits only briefly for the lock.
 */
const UPGRADE: Sql = ({ waiters, meta }) => `
do $do$ begin
  update ${meta} set version = ${VERSION} where version < ${VERSION};
  if (select string_agg(attname, ',') from pg_attribute where attrelid = ${literal(waiters)}::regclass
    and attname in ('fresh_us', 'max_holders')) is distinct from 'fresh_us' then return; end if;
  perform set_config('lock_timeout', '500', true);
  alter table ${waiters} add column if not exists max_holders int not null default 1;
end $do$;
`

/**
 * The SQL that creates the store's tables and functions, to run by hand when the store has `migrate: false`. It is one
 * transaction, and can be run again.
 *
 * Throws InvalidArgumentError for names that Postgres would truncate or cannot represent.
 *
 * @example
 * ```ts
 * const sql = postgresSchema({ schema: 'leases' })
 * ```
 */
export function postgresSchema(options: PostgresNames = {}): string {
  checkOptions(options, STORE_OPTIONS)
  return `-- Holdfast: leases, version ${VERSION}\nbegin;\n${schemaText(namesOf(options))}\ncommit;\n`
}

/**
 * The SQL of `postgresSchema` without `begin` and `commit`. The store sends this text as one query, which Postgres runs
 * as one transaction anyway. If the text had its own `begin`, a failed statement would skip the `commit`, and leave the
 * connection inside an aborted transaction.
 */
export function schemaText(names: Names): string {
  const parts = [TABLES, ...LIMIT_FUNCTIONS, ...ONE_KEY_FUNCTIONS, ...OPERATION_FUNCTIONS, UPGRADE]
  const body = parts.map((sql) => sql(names).trim()).join('\n\n')
  return `${beginInstallSql(names.schema, names.channel)};\n\n${body}\n\n${denyApiRolesSql(tablesOf(names))};\n`
}

/** Version 1 has no table of holders. */
export const tablesOf = ({ leases, waiters, holders, ended, meta }: Names, version = VERSION): string[] =>
  version === 1 ? [leases, waiters, ended, meta] : [leases, waiters, holders, ended, meta]

/** The columns of each table's primary key, in the order in which a restore drops the keys. */
export const keysOf = ({ leases, waiters, holders, ended, meta }: Names): [table: string, key: string][] => [
  [waiters, 'key, claim'],
  [leases, 'key'],
  [meta, 'one'],
  [holders, 'key, claim'],
  [ended, 'key, claim'],
]

export async function inspectLeases(executor: Executor, names: Names): Promise<Condition> {
  // The function `withdraw` shows which versions were installed, even if the tables are gone. It has no table type in
  // its signature, so `drop table ... cascade` does not remove it.
  const functions = [1, VERSION].map((version) => names.fn('withdraw', version))
  const found = await existing(executor, { tables: [], functions })
  const tables = tablesOf(names, found.length === 1 && found[0] === functions[0] ? 1 : VERSION)
  return inspectTables(executor, { tables, functions, requiredRow: { table: names.meta, where: 'true' } })
}

export const leasesSchema = (driver: PostgresDriver, names: Names): VersionedSchema => ({
  name: 'the lease tables',
  command: schemaCommand(names.given),
  api: 'postgresSchema()',
  loss: "Holders may have lost their leases, which they notice at their next renewal. Tokens keep increasing unless the server's clock steps back",
  versionSql: `select version::text from ${names.meta}`,
  mayBeMissing: (error) => classify(error) === 'missing',
  inspect: (executor) => inspectLeases(executor, names),
  async create() {
    await driver.script(schemaText(names), INSTALL_CALL).catch((cause: unknown) => {
      if (!['42P01', '42703'].includes(codeOf(cause) ?? '')) throw cause
      throw new StoreError(FOREIGN_TABLE, { outcome: 'none', permanent: true, cause })
    })
  },
})
