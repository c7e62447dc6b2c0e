// If the server has lost a prepared statement, as happens behind PgBouncer or after `discard all`, postgres.js 3
// silently prepares and sends it again. The error of a lost `commit` has aborted the transaction by then, so the retry
// rolls back, and reports success. A guarded transaction therefore sends its `commit` unprepared.
import type { PostgresJsConnection } from './postgres-js-connection.js'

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
