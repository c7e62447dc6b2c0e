// The SQL that creates the store's tables and functions. The store runs it at its first use, or the user by hand; it
// can run again, and in several processes at once. No index covers a column that a renewal changes, and pages keep free
// space, so that renewals are HOT updates: the new version of the row stays in its page, and the old one needs no
// vacuum.
import { checkOptions } from '../../../core/options.js'
import { VERSION } from '../../shared/sql/schema-version.js'
import { closedToHttp } from '../driver/http-api.js'
import { literal, type Names, namesOf, type PostgresNames, STORE_OPTIONS } from '../driver/names.js'
import { LIMIT_FUNCTIONS } from './limit-sql.js'
import { ONE_KEY_FUNCTIONS } from './one-key-sql.js'
import { OPERATION_FUNCTIONS } from './operations-sql.js'

const TABLES = `
create table if not exists L (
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

create table if not exists W (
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

create table if not exists S (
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

create table if not exists E (
  key text collate "C" not null,
  claim text not null,
  until_us bigint not null,
  revoked boolean not null,
  primary key (key, claim)
);

create table if not exists M (
  one boolean primary key default true check (one),
  version int not null,
  pruned_token bigint not null default 0
);
insert into M (version) values (${VERSION}) on conflict do nothing;
`

/** Upgrades version 1. It comes last and waits only briefly for its table lock, since acquires queue behind it. */
const UPGRADE = `
do $do$ begin
  update M set version = ${VERSION} where version < ${VERSION};
  if not found then return; end if;
  perform set_config('lock_timeout', '500', true);
  alter table W add column if not exists max_holders int not null default 1;
end $do$;
`

/**
 * The SQL that creates the store's tables and functions, to run by hand when the store has `migrate: false`. It is one
 * transaction, and can be run again.
 *
 * Throws InvalidArgumentError for names that Postgres would truncate or cannot carry.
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
 * The same without `begin` and `commit`. Sent as one query it is one transaction, which does not stay open when it
 * fails.
 */
export function schemaText(names: Names): string {
  const body = [TABLES, ...LIMIT_FUNCTIONS, ...ONE_KEY_FUNCTIONS, ...OPERATION_FUNCTIONS, UPGRADE]
    .map((part) => named(part, names).trim())
    .join('\n\n')
  return `do $do$ begin
  perform set_config('client_min_messages', 'warning', true), pg_advisory_xact_lock(hashtextextended(${literal(names.channel)}, 0));
  if to_regnamespace(${literal(names.schema)}) is null then execute ${literal(`create schema ${names.schema}`)}; end if;
end $do$;

${body}

${closeTables(names)};
`
}

/** The SQL that closes the tables to roles of an HTTP API. */
export const closeTables = ({ leases, waiters, holders, ended, meta }: Names): string =>
  closedToHttp([leases, waiters, holders, ended, meta])

/** Puts the names into an SQL text: see one-key-sql.ts. */
const named = (text: string, names: Names): string =>
  text.replaceAll(/\b(?:([LWSEM])|F_(\w+)|CHANNEL)\b/g, (_, table?: string, fn?: string) => {
    if (fn !== undefined) return names.fn(fn)
    if (table === undefined) return literal(names.channel)
    return { L: names.leases, W: names.waiters, S: names.holders, E: names.ended, M: names.meta }[table] ?? ''
  })
