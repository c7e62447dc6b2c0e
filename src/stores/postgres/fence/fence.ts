// Fences for the application's own tables. The check runs in the transaction of the write and locks the fence's row
// until the commit, so that no newer holder can write in between.

import { InvalidArgumentError, LeaseLostError, StaleTokenError, StoreError } from '../../../core/errors.js'
import { checkOptions } from '../../../core/options.js'
import { type AdmitOptions, checkGrant, inKeyOrder, resourceOf } from '../../../fence/fence.js'
import { FencedTransactions, type FenceLock } from '../../../fence/transactions.js'
import type { Grant } from '../../../protocol/contract.js'
import { newCall } from '../../shared/sql/cache-buster.js'
import { type PostgresTransaction, rowsOf } from '../driver/application.js'
import { cellsOf, type PostgresClient } from '../driver/client.js'
import { codeOf } from '../driver/failure.js'
import { closedToHttp } from '../driver/http-api.js'
import { identifier, literal, namesOf, type PostgresNames } from '../driver/names.js'
import { isNewCall, ON_PRIMARY } from '../driver/proxies.js'
import { NOW } from '../leases/one-key-sql.js'
import { inTransaction, type PostgresTransactionOf } from './transaction.js'

/** The options of `postgresFence`. */
export interface PostgresFenceOptions {
  /** The schema of the fence's table, which `install` creates if it does not exist. Default `public`. */
  readonly schema?: string
  /** The table with the last admitted token of each resource. Default `holdfast_fence`. */
  readonly table?: string
  /** The names that `postgresStore` was given, for `whileHeld`. */
  readonly leases?: PostgresNames
}

/** The check as an SQL statement, for query builders. */
export interface PostgresFenceStatement {
  /** With parameters `$1`, `$2`, … */
  readonly sql: string
  readonly params: readonly (string | number)[]
}

/** The check as parts of an UPDATE, for a fence that is a column of the application's own table. */
export interface PostgresFencePredicate {
  /** For SET: `"fence" = ` and the token. */
  readonly set: string
  /** For WHERE: `("fence" is null or "fence" <= ` the token `)`. */
  readonly where: string
  /** The token. */
  readonly value: number
  /**
   * The outcome of the UPDATE. Takes the number of changed rows, and a function that reads the row's fence column
   * (undefined: no such row). Rejects with StaleTokenError when the row was written under a bigger token. `not
   * matched`: another condition of the WHERE was false.
   */
  verify(
    changes: number | bigint | null,
    read: () => Promise<number | bigint | string | null | undefined> | number | bigint | string | null | undefined,
  ): Promise<'written' | 'no such row' | 'not matched'>
}

/** A fence in an application's Postgres database. */
export interface PostgresFence {
  /** The SQL that creates the fence's table, and the function for its triggers. It can run again. */
  readonly schema: string
  /** Creates them. To be called once, before the first `admit`. `transaction` does it by itself. */
  install(db: PostgresTransaction): Promise<void>
  /**
   * Runs `work` in a new transaction in which the grant's writes are admitted, and commits. Rolls back and rejects with
   * StaleTokenError when a later holder has written, and with the error of `work` when that fails. Creates the fence's
   * table if it is missing. Transactions of one holder run side by side, except that one which starts while the
   * holder's very first `work` runs waits for it. Give several grants as a list. The server ends a transaction that
   * sends no statement for 30 seconds.
   */
  transaction<Client extends PostgresClient, Result = undefined>(
    client: Client,
    grant: Grant | readonly Grant[],
    work?: (tx: PostgresTransactionOf<Client>) => Result | PromiseLike<Result>,
  ): Promise<Result>
  /**
   * Admits the grant's writes in this transaction. Rejects with StaleTokenError when a bigger token was admitted
   * before, or an equal one of another claim: let that error roll the transaction back. Further checks of the same
   * resource wait for the end of the transaction. Rejects with InvalidArgumentError outside a transaction.
   */
  admit(tx: PostgresTransaction, grant: Grant | readonly Grant[], options?: AdmitOptions): Promise<void>
  /** The same check as a statement. Run it in the transaction of the writes, and pass its rows to `verify`. */
  statement(grant: Grant, options?: AdmitOptions): PostgresFenceStatement
  /** Takes the rows of `statement`. Throws StaleTokenError when the grant was refused. */
  verify(rows: readonly unknown[]): void
  /**
   * The check for a row of the application's own table that keeps the token in a column of type bigint. The column
   * holds no claim: if two claims had the same token, it would admit both.
   */
  predicate(grant: Grant, options?: { readonly column?: string }): PostgresFencePredicate
  /**
   * The SQL of a trigger that refuses each UPDATE of `table` that lowers its fence column, also from code without the
   * check.
   */
  trigger(options: { readonly table: string; readonly schema?: string; readonly column?: string }): string
  /**
   * Ties this transaction to the lease, if both are in the same database: no other client is granted the lease before
   * the transaction ends, even if the lease expires. Renewals and the release do not wait. Rejects with LeaseLostError
   * when the grant no longer holds the lease, and with InvalidArgumentError outside a transaction. Above READ COMMITTED
   * a transaction sees the lease as it was at its start: if another client has acquired it since, the call rejects with
   * a serialization failure; an expiry since then is not noticed.
   */
  whileHeld(tx: PostgresTransaction, grant: Grant): Promise<void>
}

/**
 * Keeps clients that have lost their lease from writing to the application's tables.
 *
 * @example
 * ```ts
 * import pg from 'pg'
 *
 * const pool = new pg.Pool()
 * const fence = postgresFence()
 * await leases.hold('prices', async ({ grant }) => {
 *   // Rolled back with StaleTokenError if a later holder has written.
 *   await fence.transaction(pool, grant, (tx) => tx.query('update prices set checked_at = now()'))
 * })
 * ```
 */
export function postgresFence(options: PostgresFenceOptions = {}): PostgresFence {
  checkOptions(options, ['schema', 'table', 'leases'])
  const { schema: inSchema = 'public', table = 'holdfast_fence' } = options
  const at = identifier('schema', inSchema)
  const name = `${at}.${identifier('table', table)}`
  const trigger = `${at}.holdfast_fence`
  const { leases } = namesOf(options.leases)
  const schema = `do $do$ begin
  perform set_config('client_min_messages', 'warning', true), pg_advisory_xact_lock(hashtextextended('holdfast_fence', 0));
  if to_regnamespace(${literal(at)}) is null then execute ${literal(`create schema ${at}`)}; end if;
end $do$;
create table if not exists ${name} (
  resource text collate "C" primary key,
  token bigint not null,
  claim text not null
) with (fillfactor = 70);
create or replace function ${trigger}() returns trigger language plpgsql as $body$
declare
  before bigint := (to_jsonb(old)->>tg_argv[0])::bigint;
  after bigint := (to_jsonb(new)->>tg_argv[0])::bigint;
begin
  if before is not null and (after is null or after < before) then
    raise exception 'stale token %: this row of % has been written under token %', after, tg_table_name, before
      using errcode = 'HF001', hint = 'a later holder of the lease has written: stop this work';
  end if;
  return new;
end $body$;
${closedToHttp([name])};
`

  // Parameters: resource, token, claim. It always returns one row.
  const statementText = `with asked (resource, token, claim) as (values ($1::text, $2::bigint, $3::text)),
admitted as (
  insert into ${name} as f (resource, token, claim) select * from asked
  on conflict (resource) do update set token = greatest(f.token, excluded.token),
    claim = case when excluded.token > f.token then excluded.claim else f.claim end
  returning resource, token, claim
)
select f.resource, f.token::text as admitted, asked.token::text as asked, f.token = asked.token and f.claim = asked.claim as ok
from admitted f, asked where ${isNewCall(4)}`

  // Parameters: resource, token. Takes an advisory lock, exclusively if the token has to be raised. Row locks alone
  // would let an old holder keep the next one out for ever: Postgres grants new shared ones while a writer waits.
  const lockKey = `hashtextextended(${literal(name)} || $1::text, 0)`
  const lockText = `${ON_PRIMARY} select case when exists (select from ${name} where resource = $1::text and token >= $2::bigint)
  then pg_advisory_xact_lock_shared(${lockKey})::text || 'shared'
  else pg_advisory_xact_lock(${lockKey})::text
    || case current_setting('transaction_isolation') when 'read committed' then 'exclusive' else 'outdated' end
  end where ${isNewCall(3)}`

  // Parameters and columns are those of `statementText`. It returns no row if the token has to be raised.
  const sharedText = `select resource, token::text as admitted, $2::text as asked, token = $2::bigint and claim = $3 as ok
from ${name} where resource = $1 and token >= $2::bigint and ${isNewCall(4)} for share`

  // Above READ COMMITTED the expiry is that of the transaction's snapshot, and may have been renewed since: so it is
  // not compared.
  const heldText = `${ON_PRIMARY} with lease as materialized (
  select claim, expires_us, revoked from ${leases} where key = $1 and token = $2 for key share
), timed as materialized (
  select *, ${NOW} as us from lease
)
select (select case when claim = $3 and not revoked and (us < expires_us or current_setting('transaction_isolation') <> 'read committed')
  then 'held' when claim = $3 and revoked then 'revoked'
  when claim = $3 then 'expired' when claim = '' then 'released' else 'taken' end
  from timed) as is where ${isNewCall(4)}`

  function statement(grant: Grant, admit?: AdmitOptions): PostgresFenceStatement {
    checkGrant(grant)
    return { sql: statementText, params: newCall([resourceOf(grant, admit), grant.token, grant.claim]) }
  }

  function verify(rows: readonly unknown[]): void {
    const row = Array.isArray(rows) && rows.length === 1 ? (rows[0] as unknown) : undefined
    if (typeof row !== 'object' || row === null) throw noRows(rows)
    const [resource, admitted, asked, ok] =
      'ok' in row ? COLUMNS.map((column) => (row as Record<string, unknown>)[column]) : cellsOf(row)
    const isOk = BOOLEANS[String(ok)]
    if (typeof resource !== 'string' || isOk === undefined) throw noRows(rows)
    if (!isOk) throw new StaleTokenError(resource, Number(asked), Number(admitted))
  }

  const transactions = new FencedTransactions()

  /** Admits a grant for `transaction`, with a shared lock if its token is in the table already. */
  async function lockFence(tx: PostgresTransaction, grant: Grant): Promise<FenceLock> {
    const { sql, params } = statement(grant)
    const [row] = await rowsOf(tx, lockText, newCall([grant.key, grant.token]))
    const lock = String(cellsOf(row as object)[0]) as FenceLock
    const rows = lock === 'shared' ? await rowsOf(tx, sharedText, [...params]) : []
    verify(rows.length > 0 ? rows : await rowsOf(tx, sql, [...params]))
    return lock
  }

  return {
    schema,
    statement,
    verify,

    async install(db) {
      await rowsOf(db, schema, [])
    },

    transaction: (client, grant, work) =>
      transactions.run(
        {
          transact: (grants, use) =>
            inTransaction(client, async (tx) => {
              const locks: FenceLock[] = []
              for (const one of grants) locks.push(await lockFence(tx, one))
              return use(tx as PostgresTransactionOf<typeof client>, locks)
            }),
          async repair(error) {
            if (!isMissingTable(error)) return codeOf(error) === SERIALIZATION_FAILURE
            await rowsOf(client as PostgresTransaction, schema, [])
            return true
          },
        },
        grant,
        work,
      ),

    async admit(tx, grant, admit) {
      const statements = inKeyOrder(grant, admit).map((one) => statement(one, admit))
      await withAdvice(NO_FENCE, async () => {
        await checkTransaction(tx, name)
        for (const { sql, params } of statements) verify(await rowsOf(tx, sql, [...params]))
      })
    },

    predicate(grant, predicateOptions = {}) {
      checkOptions(predicateOptions, ['column'])
      const { column = 'fence' } = predicateOptions
      checkGrant(grant)
      const quoted = identifier('column', column)
      const { key, token } = grant
      return {
        set: `${quoted} = ${token}`,
        where: `(${quoted} is null or ${quoted} <= ${token})`,
        value: token,
        async verify(changes, read) {
          if (Number(changes) > 0) return 'written'
          const seen = await read()
          if (seen === undefined) return 'no such row'
          if (seen !== null && BigInt(seen) > BigInt(token)) throw new StaleTokenError(key, token, Number(seen))
          return 'not matched'
        },
      }
    },

    trigger(triggerOptions) {
      checkOptions(triggerOptions, ['table', 'schema', 'column'])
      const { table: guarded, schema: guardedSchema = 'public', column = 'fence' } = triggerOptions
      const on = `${identifier('schema', guardedSchema)}.${identifier('table', guarded)}`
      // One statement that can run again, as `create or replace trigger` can from Postgres 14 on. It reads the column,
      // so that a misspelt name is an error: the trigger's function would find no value to compare, and admit every
      // update.
      return `do ${literal(`begin
  if to_regproc(${literal(trigger)}) is null then
    raise exception 'the function of this trigger is missing: run fence.install() once, before' using errcode = '42883';
  end if;
  perform ${identifier('column', column)} from ${on} limit 0;
  if exists (select from pg_trigger where tgrelid = ${literal(on)}::regclass and tgname = 'holdfast_fence') then
    drop trigger holdfast_fence on ${on};
  end if;
  create trigger holdfast_fence before update on ${on} for each row execute function ${trigger}(${literal(column)});
end`)}`
    },

    async whileHeld(tx, grant) {
      checkGrant(grant)
      const [row] = await withAdvice(NO_LEASES, async () => {
        await checkTransaction(tx, leases)
        return rowsOf(tx, heldText, newCall([grant.key, grant.token, grant.claim]))
      })
      const [is] = cellsOf(row as object) as ['held' | 'taken' | null]
      if (is !== 'held') throw new LeaseLostError(grant.key, grant.token, is ?? 'taken')
    },
  }
}

const NO_FENCE = 'the table of the fence is missing: run fence.install(pool) once, when the application starts'
const NO_LEASES =
  'the table of the leases is not in this database: whileHeld needs both in one; give postgresFence the names that postgresStore has, as the option leases'

/** Replaces the error for a missing table by one with advice. */
async function withAdvice<T>(advice: string, run: () => Promise<T>): Promise<T> {
  try {
    return await run()
  } catch (error) {
    if (!isMissingTable(error)) throw error
    throw new StoreError(advice, { outcome: 'none', permanent: true, cause: error })
  }
}

const isMissingTable = (error: unknown) => ['42P01', '3F000'].includes(codeOf(error) ?? '')

const SERIALIZATION_FAILURE = '40001'

/** Throws outside a transaction. `table` is one that the caller is going to read. */
async function checkTransaction(tx: PostgresTransaction, table: string): Promise<void> {
  if (isOpen(tx) ?? (await isOpenAtTheServer(tx, table))) return
  throw new InvalidArgumentError(
    'tx',
    tx,
    "must be an open transaction, so that the check and your writes are one step: a client of pg after begin (not the pool), or the tx of postgres.js's sql.begin; for query builders use fence.statement and fence.verify",
  )
}

/** What the client itself knows. Undefined for pg before 8.21, and for most wrappers. */
function isOpen(tx: unknown): boolean | undefined {
  if (typeof tx === 'function') return 'savepoint' in tx
  if (typeof tx !== 'object' || tx === null || 'totalCount' in tx) return false
  const { getTransactionStatus } = tx as { getTransactionStatus?: () => string | null }
  return typeof getTransactionStatus === 'function' ? getTransactionStatus.call(tx) === 'T' : undefined
}

/** Asks the server, which refuses LOCK TABLE outside a transaction. */
async function isOpenAtTheServer(tx: PostgresTransaction, table: string): Promise<boolean> {
  try {
    await rowsOf(tx, `lock table ${table} in access share mode`, [])
    return true
  } catch (error) {
    if (codeOf(error) === '25P01') return false
    throw error
  }
}

const COLUMNS = ['resource', 'admitted', 'asked', 'ok']

/** The application may have configured its client to leave booleans as text. */
const BOOLEANS: Readonly<Record<string, boolean>> = { true: true, t: true, false: false, f: false }

const noRows = (rows: unknown) =>
  new InvalidArgumentError(
    'rows',
    rows,
    'must be the rows that fence.statement returned, in the transaction of your writes',
  )
