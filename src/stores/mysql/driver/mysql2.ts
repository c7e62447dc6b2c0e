// Runs statements on the connections of a mysql2 pool, and handles timeouts, failover, proxies and autocommit.
// A connection is destroyed if it does not answer in time, or if its session is in doubt after an error.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import {
  type Call,
  DEFAULT_TIMEOUT_MS,
  type Driver,
  type Executor,
  INSTALL_TIMEOUT_MS,
  type Statement,
} from '../../shared/sql/driver.js'
import { StatementTimer } from '../../shared/sql/statement-timer.js'
import { join } from './application.js'
import {
  type Answer,
  AUTOCOMMIT,
  answerOf,
  checkPool,
  connectionOf,
  IN_TRANSACTION,
  type MysqlConnection,
  type MysqlPool,
  numberConnections,
  openedFromNow,
  PLAIN_ROWS,
  statusOf,
  textOf,
} from './client.js'
import { classify, errnoOf, failure, isHarmless, isReadOnly, OpenTransactionError, timedOut } from './failure.js'
import { withProxyValue } from './proxies.js'

type Done<T> = (error: unknown, value?: T) => void

/** An index, a procedure or a trigger exists already. */
const EXISTS = [1061, 1304, 1359]
const DATABASE_DENIED = 1044
/** Each statement of an installation takes a round trip, which may last this long. */
const SLOW_ANSWER_MS = 3_000

export class MysqlDriver implements Driver<Answer> {
  readonly classify = classify
  readonly join = join
  readonly #pool: MysqlPool
  readonly #clock: Clock
  #version: string | undefined

  /** Throws InvalidArgumentError unless `pool` is a pool of `mysql2/promise`. */
  constructor(pool: MysqlPool, clock: Clock) {
    checkPool(pool)
    numberConnections(pool)
    this.#pool = pool
    this.#clock = clock
  }

  run(statement: Statement, call: Call): Promise<Answer> {
    return this.#lend(call, (connection, done) => send(connection, statement, done))
  }

  /** Runs several statements on one connection, and commits each. After a failover, `use` is called again. */
  withConnection<T>(call: Call, use: (connection: Executor<Answer>) => Promise<T>): Promise<T> {
    return this.#lend(call, (connection, done) => {
      use(executorOf(connection)).then((value) => done(undefined, value), done)
    })
  }

  /**
   * Runs statements that create tables, indexes, procedures or triggers. An object that exists already is not an error.
   * The wait for a table's lock is short, because the application's queries queue behind it.
   */
  async define(label: string, statements: readonly string[], lockWaitSeconds = 5): Promise<void> {
    checkVersion(await this.version(INSTALL_TIMEOUT_MS))
    const defineAll = async ({ query }: Executor): Promise<void> => {
      for (const text of [`SET SESSION lock_wait_timeout = ${lockWaitSeconds}`, ...statements]) {
        await query(text).catch((error: unknown) => {
          const errno = errnoOf(error) ?? 0
          // A user without the right to create a database gets this error also if the database exists.
          const mayExist = errno === DATABASE_DENIED && text.startsWith('CREATE DATABASE')
          if (!mayExist && !EXISTS.includes(errno)) throw error
        })
      }
    }
    const use = (connection: MysqlConnection, done: Done<void>): void => {
      defineAll(executorOf(connection)).then(() => done(undefined), done)
    }
    const timeoutMs = INSTALL_TIMEOUT_MS + statements.length * SLOW_ANSWER_MS
    await this.#lend({ label, timeoutMs }, use, { changesSession: true })
  }

  /** Returns the server's version, which is remembered. */
  async version(timeoutMs?: number): Promise<string> {
    const call = { label: 'a check of the version', timeoutMs }
    this.#version ??= textOf((await this.run({ text: 'SELECT VERSION()', values: [] }, call)).rows[0]?.[0])
    return this.#version
  }

  /**
   * Lends a connection to `use`. `use` reports through a callback, since callbacks cost less than promises for a short
   * statement.
   *
   * After a failover the pool still has connections to the old primary, which is read-only. Such a connection is
   * destroyed and the next is tried, until a newly opened one fails too. The same happens if a write ran in a
   * transaction that the application had left open: destroying the connection rolls the write back.
   */
  #lend<T>(
    { label, timeoutMs = DEFAULT_TIMEOUT_MS, spareMs = 0 }: Call,
    use: (connection: MysqlConnection, done: Done<T>) => void,
    options?: { changesSession: true },
  ): Promise<T> {
    return new Promise((resolve, reject) => {
      const isNew = openedFromNow()
      let connection: MysqlConnection | undefined
      let isSettled = false
      const timer = new StatementTimer(this.#clock, timeoutMs, spareMs, (limitMs) => {
        isSettled = true
        connection?.destroy()
        reject(timedOut(label, limitMs, connection !== undefined))
      })
      const taken = (error: unknown, given: MysqlConnection): void => {
        if (isSettled) {
          if (!error) given.release()
          return
        }
        if (error) {
          timer.cancel()
          reject(failure(error, label, false))
          return
        }
        connection = given
        timer.connected()
        const done: Done<T> = (failed, value) => {
          if (isSettled || connection !== given) return
          if (options === undefined && (!failed || isHarmless(failed))) given.release()
          else given.destroy()
          const needsAnother = isReadOnly(failed) || (failed instanceof OpenTransactionError && failed.hasWritten)
          if (needsAnother && !isNew(given)) {
            connection = undefined
            connectionOf(this.#pool, taken)
            return
          }
          isSettled = true
          timer.cancel()
          if (failed) reject(failure(failed, label, true))
          else resolve(value as T)
        }
        try {
          use(given, done)
        } catch (thrown) {
          done(thrown)
        }
      }
      connectionOf(this.#pool, taken)
    })
  }
}

const executorOf = (connection: MysqlConnection): Executor<Answer> => ({
  query: (text, values = []) =>
    new Promise((resolve, reject) => {
      send(connection, { text, values }, (error, answer) => (error ? reject(error) : resolve(answer as Answer)))
    }),
})

/**
 * Runs one statement, and commits it if the session has no autocommit. If a transaction is open despite autocommit, the
 * application has left it open, so the statement fails with OpenTransactionError. A CALL skips both steps, because
 * Holdfast's stored procedures commit and check for an open transaction themselves.
 */
function send(connection: MysqlConnection, statement: Statement, done: Done<Answer>): void {
  const { text: sql } = statement
  const values = withProxyValue(statement)
  connection[values.length > 0 ? 'execute' : 'query']({ ...PLAIN_ROWS, sql, values }, (error, answer) => {
    const finish = (later?: unknown): void =>
      later || error ? done(later || error) : done(undefined, answerOf(answer))
    if (sql.startsWith('CALL') || (error && !isHarmless(error))) return finish()
    const ownStatus = statusOf(answer)
    const endTransaction = (status = 0): void => {
      if ((status & IN_TRANSACTION) === 0) finish()
      else if ((status & AUTOCOMMIT) === 0) connection.query({ sql: 'COMMIT AND NO CHAIN NO RELEASE' }, finish)
      else finish(error ?? new OpenTransactionError(ownStatus !== undefined && !sql.startsWith('SELECT')))
    }
    if (ownStatus !== undefined) return endTransaction(ownStatus)
    // mysql2 returns no status with rows or with an error.
    connection.query({ sql: 'DO 0' }, (failed, header) => (failed ? done(failed) : endTransaction(statusOf(header))))
  })
}

export const isMariaDB = (version: string): boolean => /mariadb/i.test(version)

/** Refuses servers without SKIP LOCKED and JSON_TABLE. */
export function checkVersion(version: string): void {
  const [, major = '0', minor = '0'] = /^(\d+)\.(\d+)/.exec(version.replace(/^5\.5\.5-/, '')) ?? []
  if (Number(major) * 100 + Number(minor) >= (isMariaDB(version) ? 1006 : 800)) return
  throw new StoreError(`the server is ${version}: leases need MySQL 8.0 or newer, or MariaDB 10.6 or newer`, {
    outcome: 'none',
  })
}
