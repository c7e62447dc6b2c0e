// If the server has lost a prepared statement, as happens behind PgBouncer or after `discard all`, postgres.js 3
// silently prepares and sends it again. That retry is unsafe in two ways:
//
// - It takes two steps. A pipelined query can overtake it, and each then receives the other's rows.
// - The error of a lost `commit` aborts the transaction, so the retry rolls back, and reports success.
//
// This file keeps Holdfast's own statements from being retried. Only `prepare: false` or version 4 protects those of
// the application, and echo.ts detects when one of them has swapped replies with Holdfast.
import { hasMethods } from '../../../core/checks.js'
import type { Clock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'
import type { Statement } from '../../shared/sql/driver.js'
import type { Row } from './adapter.js'
import { isStatement, type PostgresJsConnection } from './postgres-js-connection.js'

/** A client of postgres.js, or one of its transactions. */
interface QuerySender {
  unsafe(text: string, values?: never[], options?: object): PromiseLike<readonly Row[]>
}

type CreateQuery = (sender: QuerySender, statement: Statement, noPipelining?: boolean) => PromiseLike<readonly Row[]>

const clientsWithLostStatements = new WeakSet<QuerySender>()

/**
 * Returns a function that builds a query on `client` or one of its transactions. If the server has lost the query's
 * prepared statement, the query rejects with that error, and `PostgresDriver` stops preparing, as it does with pg.
 */
export function queriesWithoutRetry(client: QuerySender, clock: Clock): CreateQuery {
  return (sender, { text, values, prepared = false }, noPipelining = false) => {
    // If a wrapper hides the query, its retry cannot be stopped. `prepared` is then missing, so nothing is pipelined.
    // Private API of postgres: onexecute, whose result tells version 3 whether to pipeline the next query.
    // Private API of postgres: a statement's prepared, to pipeline only where version 3 would by itself.
    const onexecute = (): boolean => !noPipelining && (values.length === 0 || Reflect.get(query, 'prepared') === true)
    const query = sender.unsafe(text, values as never[], { prepare: prepared, onexecute })

    // Private API of postgres: a statement's canceller, to recognize version 3.
    if (!isStatement(query) || !('canceller' in query)) return query

    // For an unprepared query, the driver first asks for the parameters' types, and PgBouncer before 1.21 can drop
    // that reply. So a client that has lost a statement skips the step. Other clients keep it, because a swap with the
    // application's query then blocks the connection, instead of leaving that query with the wrong column names.
    // Private API of postgres: a statement's describeFirst (written), to send the values immediately.
    if (clientsWithLostStatements.has(client)) Object.defineProperty(query, 'describeFirst', { set() {} })

    // Private API of postgres: a statement's retried (written), cancelled (written) and reject, to stop the retry.
    const rejectInsteadOfRetrying = (error: unknown): void => {
      Object.assign(query, { cancelled: true }).reject(error)
      reportLostStatement(client, clock, error)
    }
    if (prepared) Object.defineProperty(query, 'retried', { set: rejectInsteadOfRetrying })
    return query
  }
}

function reportLostStatement(client: QuerySender, clock: Clock, cause: unknown): void {
  if (clientsWithLostStatements.has(client)) return
  clientsWithLostStatements.add(client)
  warn(clock, {
    code: 'HOLDFAST_PREPARED_STATEMENT_LOST',
    summary: 'the server has lost a statement that postgres.js 3 prepared',
    cause,
    nextStep:
      "Pass prepare: false to postgres(), or upgrade to postgres.js 4. Otherwise, your own queries can receive each other's rows, and your transactions can roll back without an error",
  })
}

const connectionsWithUnpreparedCommits = new WeakSet<PostgresJsConnection>()

/** Hooks into a connection of version 3, so that the server cannot lose the `commit` of any transaction on it. */
export function sendCommitsUnprepared(connection: PostgresJsConnection): void {
  if (connectionsWithUnpreparedCommits.has(connection)) return
  connectionsWithUnpreparedCommits.add(connection)

  // Private API of postgres: connection.execute (written), and a statement's strings and options (written).
  const { execute } = connection
  connection.execute = (statement) => {
    if (statement.strings[0] === 'commit') statement.options.prepare = false
    return execute(statement)
  }
}

/** Returns a query that applies `sendCommitsUnprepared` to the connection of `tx`. Other queries need not wait. */
export function protectCommit(tx: QuerySender): PromiseLike<unknown> | undefined {
  const isVersion4 = hasMethods(tx, 'batch')
  if (isVersion4) return undefined

  // Private API of postgres: onexecute, to get the connection. It is skipped for an unprepared query with parameters.
  function onexecute(connection: PostgresJsConnection): boolean {
    sendCommitsUnprepared(connection)
    return true
  }
  return tx.unsafe('select 1', [], { onexecute })
}
