// The SQL that creates the store's tables and procedures. The store runs it at its first use, or the user by hand; each
// statement can run again, and in several processes at once. No index covers a column that a renewal changes. The index
// on key and token is there for `whileHeld` of the fence, which locks its entry: a new grant replaces that entry, a
// renewal does not.
import { checkOptions } from '../../../core/options.js'
import { VERSION } from '../../shared/sql/schema-version.js'
import { type MysqlNames, type Names, namesOf, STORE_OPTIONS } from '../driver/names.js'
import { ONE_KEY_PROCEDURES } from './one-key-sql.js'
import { OPERATION_PROCEDURES } from './operations-sql.js'

const OPTIONS = 'ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARACTER SET = utf8mb4'

/**
 * Keys, claims and holders are binary, since a collation would ignore case, accents or trailing spaces. M has one row;
 * its `name` identifies the tables, and is replicated with them.
 */
const TABLES: readonly string[] = [
  `CREATE TABLE IF NOT EXISTS L (
  lease_key VARBINARY(512) NOT NULL,
  token BIGINT NOT NULL DEFAULT 0,
  claim VARBINARY(255) NOT NULL DEFAULT '',
  holder VARBINARY(1024) NOT NULL DEFAULT '',
  ttl_ms BIGINT NOT NULL DEFAULT 0,
  granted_us BIGINT NOT NULL DEFAULT 0,
  expires_us BIGINT NOT NULL DEFAULT 0,
  changes BIGINT NOT NULL DEFAULT 0,
  revoked TINYINT NOT NULL DEFAULT 0,
  more TINYINT NOT NULL DEFAULT 0,
  reserved_us BIGINT NOT NULL DEFAULT 0,
  last_ended VARBINARY(255) NOT NULL DEFAULT '',
  meta MEDIUMBLOB,
  PRIMARY KEY (lease_key),
  UNIQUE KEY by_token (lease_key, token)
) ${OPTIONS}`,
  `CREATE TABLE IF NOT EXISTS W (
  lease_key VARBINARY(512) NOT NULL,
  place BIGINT NOT NULL,
  claim VARBINARY(255) NOT NULL,
  holder VARBINARY(1024) NOT NULL,
  since_us BIGINT NOT NULL,
  poll_ms BIGINT NOT NULL,
  fresh_us BIGINT NOT NULL,
  PRIMARY KEY (lease_key, place)
) ${OPTIONS}`,
  `CREATE TABLE IF NOT EXISTS Q (
  lease_key VARBINARY(512) NOT NULL,
  claim VARBINARY(255) NOT NULL,
  fresh_us BIGINT NOT NULL,
  max_holders INT NOT NULL,
  PRIMARY KEY (lease_key, claim)
) ${OPTIONS}`,
  `CREATE TABLE IF NOT EXISTS S (
  lease_key VARBINARY(512) NOT NULL,
  claim VARBINARY(255) NOT NULL,
  holder VARBINARY(1024) NOT NULL,
  token BIGINT NOT NULL,
  max_holders INT NOT NULL,
  granted_us BIGINT NOT NULL,
  expires_us BIGINT NOT NULL,
  revoked TINYINT NOT NULL DEFAULT 0,
  meta MEDIUMBLOB,
  PRIMARY KEY (lease_key, claim)
) ${OPTIONS}`,
  `CREATE TABLE IF NOT EXISTS E (
  lease_key VARBINARY(512) NOT NULL,
  claim VARBINARY(255) NOT NULL,
  until_us BIGINT NOT NULL,
  revoked TINYINT NOT NULL,
  PRIMARY KEY (lease_key, claim)
) ${OPTIONS}`,
  `CREATE TABLE IF NOT EXISTS M (
  id TINYINT NOT NULL,
  version INT NOT NULL,
  pruned_token BIGINT NOT NULL DEFAULT 0,
  name CHAR(36) CHARACTER SET ascii NOT NULL,
  PRIMARY KEY (id)
) ${OPTIONS}`,
  `INSERT INTO M (id, version, name) VALUES (1, ${VERSION}, UUID()) ON DUPLICATE KEY UPDATE id = 1`,
]

/** Comes last, so that other processes stay with version 1 until all procedures exist. */
const UPGRADE = [`UPDATE M SET version = ${VERSION} WHERE id = 1 AND version < ${VERSION}`, 'COMMIT']

/** A procedure keeps the sql_mode and the character set of the session that created it. */
export const SESSION: readonly string[] = [
  'SET NAMES utf8mb4',
  "SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION,ERROR_FOR_DIVISION_BY_ZERO'",
]

/** For a procedure that exists the server reports error 1304, which the caller ignores. */
export function statements(names: Names): string[] {
  const database = names.database === undefined ? [] : [`CREATE DATABASE IF NOT EXISTS ${names.database}`]
  return [...database, ...[...TABLES, ...procedures, ...UPGRADE].map((text) => named(text, names))]
}

const procedures = [...ONE_KEY_PROCEDURES, ...OPERATION_PROCEDURES].map((text) => {
  const body = text.search(/\n(?:step: )?BEGIN/)
  return `CREATE ${text.slice(0, body)}\n  SQL SECURITY INVOKER${text.slice(body)}`
})

/** Puts the names into an SQL text: see one-key-sql.ts. */
const named = (text: string, names: Names): string =>
  text.replaceAll(/\b(?:([LWQSEM])|P_(\w+))\b/g, (_, table?: string, procedure?: string) => {
    if (procedure !== undefined) return names.procedure(procedure)
    return (
      { L: names.leases, W: names.waiters, Q: names.waiterLimits, S: names.holders, E: names.ended, M: names.meta }[
        table ?? ''
      ] ?? ''
    )
  })

/**
 * The SQL that creates the store's tables and procedures, to run with the `mysql` or `mariadb` command when the store
 * has `migrate: false`. It can run again.
 *
 * Throws InvalidArgumentError for names that MySQL refuses.
 *
 * @example
 * ```ts
 * const sql = mysqlSchema({ database: 'leases' })
 * ```
 */
export function mysqlSchema(options: MysqlNames = {}): string {
  checkOptions(options, STORE_OPTIONS)
  const names = namesOf(options)
  const parts = statements(names).map((text) => {
    const [, procedure] = /^CREATE PROCEDURE ((?:`(?:[^`]|``)*`\.?)+)\(/.exec(text) ?? []
    if (procedure === undefined) return `${text};`
    return `DROP PROCEDURE IF EXISTS ${procedure};\nDELIMITER //\n${text}//\nDELIMITER ;`
  })
  return `-- Holdfast: leases, version ${VERSION}\n${[...SESSION.map((text) => `${text};`), ...parts].join('\n\n')}\n`
}
