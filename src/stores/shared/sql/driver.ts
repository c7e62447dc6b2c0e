// What the SQL layer needs of a database engine. Its driver handles timeouts, failover, proxies and autocommit, so every
// feature treats them alike. Only `fence.transaction` limits its own statements.
import type { Activity } from './restore.js'

export type Value = string | number | boolean | null | Uint8Array

/** The values of a row, in the order of its columns. */
export type Cells = readonly unknown[]

export interface Statement {
  readonly text: string
  readonly values: readonly Value[]
  /** Whether the statement is frequent enough to be prepared once for each connection. */
  readonly prepared?: boolean
}

export interface Result {
  readonly rows: readonly Cells[]
}

/** Runs statements, through the pool or in one transaction. */
export interface Executor<Answer extends Result = Result> {
  query(text: string, values?: readonly Value[]): Promise<Answer>
}

export interface Call {
  /** Names the call in error messages: "an acquire". */
  readonly label: string
  /** The time limit of the call. Only `spareMs` can extend it. Default: `DEFAULT_TIMEOUT_MS`. */
  readonly timeoutMs?: number | undefined
  /**
   * Extra time for getting a connection. If it is above 0, the call may wait `timeoutMs + spareMs` for a connection,
   * and the statement then gets a full `timeoutMs` of its own.
   */
  readonly spareMs?: number | undefined
}

export const DEFAULT_TIMEOUT_MS = 10_000
export const INSTALL_TIMEOUT_MS = 60_000

/**
 * - `missing`: a table, a routine or a required row does not exist.
 * - `conflict`: the server rolled the statement back because of another transaction.
 * - `denied`: the role lacks a right.
 */
export type FailureKind = 'missing' | 'conflict' | 'denied' | 'other'

/** `Answer` lets an engine add to a result, such as the number of changed rows. */
export interface Driver<Answer extends Result = Result> {
  /** Runs one statement on the primary, and commits it. Rejects with StoreError. */
  run(statement: Statement, call: Call): Promise<Answer>
  /**
   * Returns an executor for the application's transaction. Rejects with InvalidArgumentError unless `tx` is open. The
   * executor never retries or commits, and passes on the errors of the client library.
   */
  join(tx: unknown): Promise<Executor<Answer>>
  /** Takes a StoreError of `run`, or an error of the client library. */
  classify(error: unknown): FailureKind
  /** Looks for signs of a restore. `database` defaults to that of the connection. */
  activity(executor: Executor, database?: string): Promise<Activity>
}

/** Returns an executor that runs each statement with `run` of `runner`. */
export const executorFor = <Answer extends Result>(
  runner: Pick<Driver<Answer>, 'run'>,
  call: Call,
): Executor<Answer> => ({
  query: (text, values = []) => runner.run({ text, values }, call),
})
