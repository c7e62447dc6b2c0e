// With `synchronous_commit = off`, Postgres confirms a commit before it is on disk. A crash would then forget a grant or
// a saved result, so that a lock gets two holders, or work runs twice.

/**
 * An SQL condition that is always true, and makes the commit of its transaction wait for the disk. It chooses `local`,
 * because `on` would also wait for a standby, on which such a session has chosen not to depend.
 *
 * Statements in the application's transaction omit it, because they are lost together with its other writes.
 */
export const FLUSH_COMMIT_SQL =
  "(select current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'local', true) = 'local')"
