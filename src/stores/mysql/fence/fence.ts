// Fences for the application's own tables in MySQL and MariaDB. The check runs in the transaction of the write and
// locks the resource's row until the commit, so that no newer holder can write in between.

import { systemClock } from '../../../core/clock.js'
import { InvalidArgumentError, LeaseLostError, StoreError } from '../../../core/errors.js'
import { checkOptions } from '../../../core/options.js'
import { warn } from '../../../core/warnings.js'
import { type AdmitOptions, checkGrant, inKeyOrder, resourceOf } from '../../../fence/fence.js'
import { FencedTransactions, type FenceLock } from '../../../fence/transactions.js'
import type { Grant } from '../../../protocol/contract.js'
import { withCacheBuster } from '../../shared/sql/cache-buster.js'
import { fenceColumnOf, verifyAdmission, whyUnchanged } from '../../shared/sql/fence.js'
import { type OrmObject, ormOf } from '../../shared/sql/orms.js'
import { repairTrouble } from '../../shared/sql/schema.js'
import { checkConnection, checkInTransaction } from '../driver/application.js'
import { inspectMarked, markerSql } from '../driver/catalog.js'
import { bytesOf, cellsOf, type Header } from '../driver/client.js'
import { errnoOf } from '../driver/failure.js'
import { identifier, type MysqlNames, namesOf, qualified } from '../driver/names.js'
import { connectionThrough, joinOrm } from '../driver/orm.js'
import { IS_NEW_CALL } from '../driver/proxies.js'
import {
  inTransaction,
  type MysqlFencePool,
  type MysqlFencePoolConnection,
  withIdleLimit,
} from '../driver/transaction.js'

/** A connection of `mysql2/promise`. Typed by the method that is called. */
export interface MysqlFenceConnection {
  query(sql: string, values?: (string | number | null | Uint8Array)[]): Promise<[unknown, ...unknown[]]>
}

/** The options of `mysqlFence`. */
export interface MysqlFenceOptions {
  /** The database of the fence's table, which has to exist. Default: that of the connection. */
  readonly database?: string
  /** The table with the last admitted token of each resource. Default `holdfast_fence`. */
  readonly table?: string
  /** The names that `mysqlStore` was given, for `whileHeld`. */
  readonly leases?: MysqlNames
}

/** One of the two SQL statements of the check, for libraries that `admit` does not know. */
export interface MysqlFenceStatement {
  readonly sql: string
  readonly params: readonly (string | number | Uint8Array)[]
}

/** The check as parts of an UPDATE, for a fence that is a column of the application's own table. */
export interface MysqlFencePredicate {
  /** For SET, with a parameter. */
  readonly set: string
  /** For WHERE, with a parameter. It compares numbers, also in a column of text. */
  readonly where: string
  /** The value of both parameters: the token. */
  readonly value: number
  /**
   * The outcome of the UPDATE. Takes its affected rows, and a function that reads the row's current fence column
   * (undefined: no such row). Rejects with StaleTokenError when the row was written under a bigger token. `not
   * matched`: another condition of the WHERE was false. `unchanged`: the row has this token already, and either no
   * value has changed or another condition was false.
   */
  verify(
    affectedRows: number | bigint,
    read: () => Promise<number | bigint | string | null | undefined>,
  ): Promise<'written' | 'unchanged' | 'no such row' | 'not matched'>
}

/** A fence in an application's MySQL or MariaDB database. */
export interface MysqlFence {
  /** The SQL that creates the fence's table. It can run again. */
  readonly schema: string
  /**
   * Creates the fence's table, through a pool or an ORM. Call it outside a transaction, since MySQL commits before it
   * creates a table.
   */
  install(connection: MysqlFenceConnection | OrmObject): Promise<void>
  /**
   * Runs `work` in a new transaction in which the grant's writes are admitted, and commits. Rolls back and rejects with
   * StaleTokenError when a later holder has written, and with the error of `work` when that fails. Creates the fence's
   * table if it is missing. The holder's first transaction runs alone, and its later ones run
   * side by side. Give several grants as a list. The server ends a transaction that
   * sends no statement for 30 seconds.
   */
  transaction<Connection extends MysqlFencePoolConnection, Result = undefined>(
    pool: MysqlFencePool<Connection>,
    grant: Grant | readonly Grant[],
    work?: (tx: Connection) => Result | PromiseLike<Result>,
  ): Promise<Result>
  /**
   * Admits the grant's writes in this transaction. Rejects with StaleTokenError when a bigger token was admitted
   * before, or an equal one of another claim: let that error roll the transaction back. Rejects with
   * InvalidArgumentError outside a transaction, and for a pool. `tx` can be the transaction of an ORM.
   */
  admit(tx: MysqlFenceConnection | OrmObject, grant: Grant | readonly Grant[], options?: AdmitOptions): Promise<void>
  /**
   * The same check as two statements. Run both in the transaction of the writes, and pass the rows of `read` to
   * `verify`.
   */
  statements(
    grant: Grant,
    options?: AdmitOptions,
  ): { readonly raise: MysqlFenceStatement; readonly read: MysqlFenceStatement }
  /** Takes the rows of `read`. Throws StaleTokenError when the grant was refused. */
  verify(rows: readonly unknown[]): void
  /**
   * The check for a row of the application's own table that keeps the token in a column. The column holds no claim: if
   * two claims had the same token, it would admit both.
   */
  predicate(grant: Grant, options?: { readonly column?: string }): MysqlFencePredicate
  /**
   * The SQL of a trigger that refuses each UPDATE of `table` that lowers its fence column, also from code without the
   * check. On a server with a binary log, a user without the right SUPER may create it only if
   * `log_bin_trust_function_creators` is 1.
   */
  trigger(options: { readonly table: string; readonly column?: string }): string
  /**
   * Ties this transaction to the lease, if both are on the same server: no other client is granted the lease before the
   * transaction ends. Renewals and the release do not wait. Rejects with LeaseLostError when another client has been
   * granted the lease, and with InvalidArgumentError outside a transaction. It does not notice an expired lease that no
   * other client has acquired.
   */
  whileHeld(tx: MysqlFenceConnection | OrmObject, grant: Grant): Promise<void>
}

/**
 * Keeps clients that have lost their lease from writing to the application's tables.
 *
 * @example
 * ```ts
 * import { createPool } from 'mysql2/promise'
 * const pool = createPool({ uri: process.env.MYSQL_URL })
 * const fence = mysqlFence()
 * await leases.hold('prices', async ({ grant }) => {
 *   // Rolled back with StaleTokenError if a later holder has written.
 *   await fence.transaction(pool, grant, (tx) => tx.query('UPDATE prices SET checked_at = now()'))
 * })
 * ```
 */
export function mysqlFence(options: MysqlFenceOptions = {}): MysqlFence {
  checkOptions(options, ['database', 'table', 'leases'])
  const { database, table = 'holdfast_fence', leases } = options
  const name = qualified(database, table)
  const names = namesOf(leases)
  const schema = `CREATE TABLE IF NOT EXISTS ${name} (
  resource VARBINARY(512) NOT NULL,
  token BIGINT NOT NULL,
  claim VARBINARY(255) NOT NULL,
  admissions BIGINT NOT NULL DEFAULT 1,
  PRIMARY KEY (resource)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC`

  // Parameters: resource, token, claim. An admission to an existing row raises `admissions`, so the row always changes.
  // The server then reports 2 affected rows, whatever the connection's flags. A lower count means a new row or a
  // refusal, and `readText` tells these two apart.
  const raiseText = `INSERT INTO ${name} (resource, token, claim) VALUES (?, ?, ?) ON DUPLICATE KEY UPDATE
  admissions = admissions + (VALUES(token) > token OR (VALUES(token) = token AND VALUES(claim) = claim)),
  claim = IF(VALUES(token) > token, VALUES(claim), claim), token = GREATEST(token, VALUES(token))`

  // Parameters: token, token, claim, resource.
  const readText = `SELECT resource, CAST(token AS CHAR) AS admitted, CAST(? AS CHAR) AS asked, (token = ? AND claim = ?) AS ok
  FROM ${name} WHERE resource = ? AND ${IS_NEW_CALL} FOR UPDATE`

  // Parameters: resource, token. It takes no lock, and returns no row if the token has to be raised.
  const raisedText = `SELECT 1 FROM ${name} WHERE resource = ? AND token >= ? AND ${IS_NEW_CALL}`

  // Parameters: those of `readText`, and the token. It returns no row if the token has to be raised.
  const sharedText = readText.replace('FOR UPDATE', 'AND token >= ? LOCK IN SHARE MODE')

  // Parameters: key, token. The query locks only the lease's entry in the index `by_token`. A new grant has to replace
  // that entry, so it waits. Renewals change only the row, so they do not wait.
  const heldText = `SELECT token INTO @holdfast_token FROM ${names.leases} FORCE INDEX (by_token)
  WHERE lease_key = ? AND token = ? AND ${IS_NEW_CALL} LOCK IN SHARE MODE`

  function statements(grant: Grant, options?: AdmitOptions) {
    checkGrant(grant)
    const { token } = grant
    const [resource, claim] = [bytesOf(resourceOf(grant, options)), bytesOf(grant.claim)]
    return {
      raise: { sql: raiseText, params: [resource, token, claim] },
      read: { sql: readText, params: withCacheBuster([token, token, claim, resource]) },
    }
  }

  const transactions = new FencedTransactions()
  let hasSeenTable = false

  /** Creates the table, and warns if it had existed before and was lost. */
  async function install(connection: MysqlFenceConnection): Promise<void> {
    const hadSeenTable = hasSeenTable
    const query = async (sql: string) => ({ rows: ((await connection.query(sql))[0] as object[]).map(cellsOf) })
    const { missing, wasInstalled } = await inspectMarked({ query }, database, table)
    await connection.query(schema)
    await connection.query(markerSql(database, table)).catch(() => {})
    if (missing.length > 0 && (wasInstalled || hadSeenTable)) warn(systemClock, repairTrouble(FENCE, missing))
  }

  async function admit(tx: MysqlFenceConnection, grant: Grant, options?: AdmitOptions): Promise<void> {
    const { raise, read } = statements(grant, options)
    const header = await run(tx, raise)
    if (header.affectedRows === 2) return
    const [rows] = await tx.query(read.sql, [...read.params])
    verify(rows as unknown[])
  }

  /** The lock that a grant needs: a shared one if its token is in the table already. */
  async function lockFor(connection: MysqlFenceConnection, { key, token }: Grant): Promise<FenceLock> {
    const [rows] = await connection.query(raisedText, withCacheBuster([bytesOf(key), token]))
    return (rows as unknown[]).length > 0 ? 'shared' : 'exclusive'
  }

  async function admitShared(tx: MysqlFenceConnection, grant: Grant): Promise<void> {
    const [rows] = await tx.query(sharedText, [...statements(grant).read.params, grant.token])
    return (rows as unknown[]).length > 0 ? verify(rows as unknown[]) : admit(tx, grant)
  }

  return {
    schema,
    statements,
    verify,

    async install(db) {
      const orm = ormOf(db)
      if (orm?.isTransaction(db)) {
        const expected = `must be ${orm.name} itself, not its transaction, which MySQL would commit to create a table`
        throw new InvalidArgumentError('connection', db, expected)
      }
      await install(orm === undefined ? (db as MysqlFenceConnection) : connectionThrough(orm, db))
    },

    async admit(tx, grant, options) {
      const grants = inKeyOrder(grant, options)
      const connection = await connectionOf(tx)
      for (const one of grants) await admit(connection, one, options)
    },

    transaction: (pool, grant, work) =>
      transactions.run(
        {
          transact: (grants, use) =>
            withIdleLimit(pool, async (tx) => {
              // These reads run before the transaction. Inside it, they would fix its snapshot too early, possibly
              // before the previous holder has committed.
              const locks = await Promise.all(grants.map((one) => lockFor(tx, one)))
              hasSeenTable = true
              return inTransaction(tx, async () => {
                for (const [i, one] of grants.entries()) await (locks[i] === 'shared' ? admitShared : admit)(tx, one)
                return use(tx, locks)
              })
            }),
          async repair(error) {
            if (!isMissingTable(error)) return errnoOf(error) === DEADLOCK
            await withIdleLimit(pool, install)
            return true
          },
        },
        grant,
        work,
      ),

    predicate(grant, predicateOptions) {
      const quoted = identifier('column', fenceColumnOf(grant, predicateOptions))
      return {
        set: `${quoted} = ?`,
        where: `(${quoted} IS NULL OR CAST(${quoted} AS SIGNED) <= ?)`,
        value: grant.token,
        async verify(affectedRows, read) {
          if (Number(affectedRows) > 0) return 'written'
          const seen = await read()
          const reason = whyUnchanged(grant, seen)
          return seen !== null && Number(seen) === grant.token ? 'unchanged' : reason
        },
      }
    },

    trigger(triggerOptions) {
      checkOptions(triggerOptions, ['table', 'column'])
      const { table: guarded, column = 'fence' } = triggerOptions
      const [on, fence] = [identifier('table', guarded), identifier('column', column)]
      const triggerName = identifier('table', `${guarded}_holdfast_fence`)
      return `CREATE TRIGGER ${triggerName} BEFORE UPDATE ON ${on} FOR EACH ROW
BEGIN
  IF OLD.${fence} IS NOT NULL AND (NEW.${fence} IS NULL OR CAST(NEW.${fence} AS SIGNED) < CAST(OLD.${fence} AS SIGNED)) THEN
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'stale token: this row has been written under a bigger one';
  END IF;
END`
    },

    async whileHeld(tx, grant) {
      checkGrant(grant)
      const params = withCacheBuster([bytesOf(grant.key), grant.token])
      const header = await run(await connectionOf(tx), { sql: heldText, params })
      if (header.affectedRows !== 1) throw new LeaseLostError(grant.key, grant.token, 'taken')
    },
  }

  async function run(tx: MysqlFenceConnection, { sql, params }: MysqlFenceStatement): Promise<Header> {
    checkConnection(tx)
    try {
      const [header] = await tx.query(sql, [...params])
      checkInTransaction(tx, header)
      return header as Header
    } catch (error) {
      if (!isMissingTable(error)) throw error
      throw new StoreError(
        'the table of the fence, or of the leases, is missing: run fence.install(pool) once, when the application starts, or the SQL of `holdfast schema mysql --fence`; for whileHeld give mysqlFence the names that mysqlStore has, as the option leases',
        { outcome: 'none', permanent: true, cause: error },
      )
    }
  }
}

const connectionOf = async (tx: MysqlFenceConnection | OrmObject): Promise<MysqlFenceConnection> =>
  (await joinOrm(tx)) ?? (tx as MysqlFenceConnection)

const isMissingTable = (error: unknown) => errnoOf(error) === 1146

/** Transactions that insert the same row deadlock when the first of them rolls back. */
const DEADLOCK = 1213

const FENCE = {
  name: "the fence's table",
  loss: 'The admitted tokens are gone, so an earlier holder can write until a later one has',
}

const verify = (rows: readonly unknown[]): void =>
  verifyAdmission(rows, 'must be the one row that the read of fence.statements returned', cellsOf)
