// Runs statements on connections of the pool, one statement at a time, so that it is known whether a failed one had
// been sent. It creates missing tables and procedures, and repeats transactions that the server rolled back because of
// others. A connection that does not answer in time, or whose session is in doubt after an error, is destroyed, and the
// pool opens a new one.
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import type { Random } from '../../../core/random.js'
import { newCall } from '../../shared/sql/cache-buster.js'
import { SchemaVersion } from '../../shared/sql/schema-version.js'
import { IN_TRANSACTION } from '../fence/transaction.js'
import { SESSION, statements } from '../leases/schema.js'
import {
  connectionOf,
  type MysqlConnection,
  type MysqlPool,
  type MysqlStatement,
  numberConnections,
  openedFromNow,
  PLAIN_ROWS,
  textOf,
} from './client.js'
import { errnoOf, failure, isConflict, isHarmless, isMissing, isReadOnly } from './failure.js'
import type { Names } from './names.js'
import { IS_NEW_CALL } from './proxies.js'

export interface RunOptions {
  /** Names the statement in error messages: "an acquire". */
  readonly label: string
  /** The promise rejects after this time at the latest. */
  readonly timeoutMs: number
}

export type Value = string | number | null | Uint8Array
export type Row = Readonly<Record<string, unknown>>

export const DEFAULT_TIMEOUT_MS = 10_000
const MIGRATE_TIMEOUT_MS = 60_000

/** The database that the pool names does not exist. The store creates only one that its own option names. */
const NO_DATABASE = 1049
/** A user with EXECUTE on single procedures gets this error also for a procedure that does not exist. */
const EXECUTE_DENIED = 1370

/** The delay before a retry doubles from the first of these to the second. */
const RETRY_MS_MIN = 2
const RETRY_MS_MAX = 50

/** A connection while it is taken from the pool. Answers are the first element of an array, as in mysql2. */
export interface Session {
  query(statement: MysqlStatement): Promise<[unknown]>
  execute(statement: MysqlStatement): Promise<[unknown]>
  destroy(): void
}

/**
 * Called once with the result of a statement. `isReusable`: the connection returns to the pool; otherwise it is
 * destroyed.
 */
type Done = (error: unknown, answer: unknown, isReusable: boolean) => void

export class Server {
  readonly schemaVersion: SchemaVersion
  readonly #pool: MysqlPool
  readonly #names: Names
  readonly #migrate: boolean
  readonly #clock: Clock
  readonly #random: Random
  #migrating: Promise<void> | undefined
  #version: Promise<string> | undefined

  constructor(options: { pool: MysqlPool; names: Names; migrate: boolean; clock: Clock; random: Random }) {
    this.#pool = options.pool
    numberConnections(options.pool)
    this.#names = options.names
    this.#migrate = options.migrate
    this.#clock = options.clock
    this.#random = options.random
    const { clock, migrate } = options
    const read = (timeoutMs?: number) => this.#storedVersion(timeoutMs)
    this.schemaVersion = new SchemaVersion({ storeName: 'mysql', clock, migrate, read, upgrade: () => this.migrate() })
  }

  /** Calls a procedure and returns its result sets. `migrate`: whether missing tables and procedures are created. */
  async call(name: string, values: Value[], options: RunOptions, migrate = this.#migrate): Promise<Row[][]> {
    const parameters = values.map(() => '?').join(', ')
    const endMonoMs = this.#clock.monoMs() + options.timeoutMs
    let hasMigrated = !migrate
    for (let attempt = 0; ; attempt++) {
      const leftMs = Math.max(1, endMonoMs - this.#clock.monoMs())
      const version = this.schemaVersion.inUse
      const statement = { ...PLAIN_ROWS, sql: `CALL ${this.#names.procedure(name, version)}(${parameters})`, values }
      try {
        return resultSets(await this.execute(options.label, leftMs, statement))
      } catch (error) {
        const mayBeMissing = isMissing(error) || errnoOf(error) === EXECUTE_DENIED
        if (mayBeMissing && (await this.schemaVersion.differsFrom(version, leftMs))) continue
        if (isMissing(error) && !hasMigrated) {
          hasMigrated = true
          await this.migrate()
          if (this.#clock.monoMs() >= endMonoMs) throw tooLate(options.label, error)
        } else if (!isConflict(error) || this.#clock.monoMs() >= endMonoMs) throw error
        else await this.pause(attempt)
      }
    }
  }

  /** Calls a procedure that only reads. It creates no tables: without them the result is empty. */
  async read(name: string, values: Value[], options: RunOptions): Promise<Row[]> {
    try {
      const [rows = []] = await this.call(name, values, options, false)
      return rows
    } catch (error) {
      if (!this.#migrate || !isMissing(error)) throw error
      if ((await this.#storedVersion(options.timeoutMs)) === undefined) return []
      const [rows = []] = await this.call(name, values, options)
      return rows
    }
  }

  async #storedVersion(timeoutMs = DEFAULT_TIMEOUT_MS): Promise<number | undefined> {
    const sql = `SELECT version FROM ${this.#names.meta} WHERE ${IS_NEW_CALL}`
    try {
      return await this.run('a check of the tables', timeoutMs, async (session) => {
        const [{ serverStatus }] = (await session.query({ sql: 'DO 0' })) as [{ serverStatus: number }]
        const [rows] = await session.execute({ ...PLAIN_ROWS, sql, values: newCall([]) })
        // Without autocommit the SELECT has begun a transaction. One that was open before belongs to the application.
        if ((serverStatus & IN_TRANSACTION) === 0) await session.query({ sql: 'COMMIT AND NO CHAIN NO RELEASE' })
        return Number(textOf((rows as Row[])[0]?.version))
      })
    } catch (error) {
      if (isMissing(error) && !(errnoOf(error) === NO_DATABASE && this.#names.database === undefined)) return undefined
      throw error
    }
  }

  /** Waits before a retry. */
  pause(attempt: number): Promise<void> {
    const backoffMs = Math.min(RETRY_MS_MAX, RETRY_MS_MIN * 2 ** Math.min(attempt, 10))
    const delayMs = backoffMs * (0.5 + 0.5 * this.#random.unit())
    return new Promise((resolve) => {
      this.#clock.setTimer(delayMs, resolve)
    })
  }

  /**
   * Runs a prepared statement. `isReusable` sees the answer and decides whether the connection returns to the pool;
   * otherwise it is destroyed. Rejects with StoreError.
   */
  execute(
    label: string,
    timeoutMs: number,
    statement: MysqlStatement,
    isReusable?: (answer: unknown) => boolean,
  ): Promise<unknown> {
    return this.#withConnection(label, timeoutMs, (connection, done) => {
      connection.execute(statement, (error, answer) => {
        if (error) done(error, undefined, isHarmless(error))
        else done(undefined, answer, isReusable === undefined || isReusable(answer))
      })
    })
  }

  /**
   * The same for a statement without rows, which needs no options: mysql2 does less for an SQL text than for an object.
   */
  change(
    label: string,
    timeoutMs: number,
    sql: string,
    values: Value[],
    isReusable: (answer: unknown) => boolean,
  ): Promise<unknown> {
    return this.#withConnection(label, timeoutMs, (connection, done) => {
      connection.execute(sql, values, (error, answer) => {
        if (error) done(error, undefined, isHarmless(error))
        else done(undefined, answer, isReusable(answer))
      })
    })
  }

  /** Runs several statements on one connection. */
  run<T>(label: string, timeoutMs: number, use: (session: Session) => Promise<T>): Promise<T> {
    const running = this.#withConnection(label, timeoutMs, (connection, done) => {
      use(sessionOn(connection)).then(
        (value) => done(undefined, value, true),
        (error) => done(error, undefined, isHarmless(error)),
      )
    })
    return running as Promise<T>
  }

  /**
   * Takes a connection for `use`. After a failover the address leads to the new primary, but the pool still has
   * connections to the old one, which is read-only: they are destroyed one after the other, until a connection can
   * write, or a new one is read-only as well.
   */
  #withConnection(
    label: string,
    timeoutMs: number,
    use: (connection: MysqlConnection, done: Done) => void,
  ): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const isNew = openedFromNow()
      let connection: MysqlConnection | undefined
      let isSettled = false
      const timer = this.#clock.setTimer(timeoutMs, () => {
        isSettled = true
        connection?.destroy()
        reject(timedOut(label, timeoutMs, connection !== undefined))
      })
      const take = () => connectionOf(this.#pool, taken)
      const taken = (error: unknown, given: MysqlConnection) => {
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
        const done: Done = (failed, answer, isReusable) => {
          if (isSettled || connection !== given) return
          if (isReusable) given.release()
          else given.destroy()
          if (isReadOnly(failed) && !isNew(given)) {
            connection = undefined
            take()
            return
          }
          isSettled = true
          timer.cancel()
          if (failed) reject(failure(failed, label, true))
          else resolve(answer)
        }
        try {
          use(given, done)
        } catch (thrown) {
          done(thrown, undefined, false)
        }
      }
      take()
    })
  }

  /** The server's version. It is requested once. */
  version(timeoutMs: number): Promise<string> {
    const statement = { ...PLAIN_ROWS, sql: 'SELECT VERSION() AS version' }
    this.#version ??= this.execute('a check of the version', timeoutMs, statement).then((rows) =>
      textOf((rows as Row[])[0]?.version),
    )
    this.#version.catch(() => {
      this.#version = undefined
    })
    return this.#version
  }

  /** Creates missing tables and procedures. Concurrent calls share one attempt. */
  migrate(): Promise<void> {
    this.#migrating ??= this.#createAll().finally(() => {
      this.#migrating = undefined
    })
    return this.#migrating
  }

  async #createAll(): Promise<void> {
    checkVersion(await this.version(MIGRATE_TIMEOUT_MS))
    await this.run('the creation of tables and procedures', MIGRATE_TIMEOUT_MS, async (connection) => {
      for (const sql of SESSION) await connection.query({ sql })
      for (const sql of statements(this.#names)) await this.#create(connection, sql)
      connection.destroy() // SESSION has changed its settings
    })
    this.schemaVersion.pin()
  }

  async #create(connection: Session, sql: string): Promise<void> {
    for (let attempt = 0; ; attempt++) {
      try {
        await connection.query({ sql })
        return
      } catch (error) {
        // 1044: the user has no right to create the database, but it may exist already.
        const exists = errnoOf(error) === 1304 || (sql.startsWith('CREATE DATABASE') && errnoOf(error) === 1044)
        if (exists) return
        if (!isConflict(error) || attempt > 20) throw error
        await this.pause(attempt)
      }
    }
  }
}

function sessionOn(connection: MysqlConnection): Session {
  const by = (method: 'query' | 'execute') => (statement: MysqlStatement) =>
    new Promise<[unknown]>((resolve, reject) => {
      connection[method](statement, (error, answer) => {
        if (error) reject(error)
        else resolve([answer])
      })
    })
  return { query: by('query'), execute: by('execute'), destroy: () => connection.destroy() }
}

/** Not a permanent error: the tables exist by now, and the next call succeeds. */
const tooLate = (label: string, cause: unknown) =>
  new StoreError(`${label} was not done in time: its tables and procedures had to be created first`, {
    outcome: 'none',
    cause,
  })

function timedOut(label: string, timeoutMs: number, sent: boolean): StoreError {
  const within = `within ${Math.round(timeoutMs)} ms`
  return sent
    ? new StoreError(`MySQL did not answer ${label} ${within}; whether it was applied is unknown`, {
        outcome: 'unknown',
      })
    : new StoreError(
        `${label} was not sent: the pool had no free connection ${within}: make it bigger, or hold connections for less time`,
        { outcome: 'none' },
      )
}

/** The answer to a CALL ends with a header, which is not an array of rows. */
const resultSets = (sets: unknown): Row[][] => (Array.isArray(sets) ? sets.filter(Array.isArray) : [])

/** Refuses servers without SKIP LOCKED and JSON_TABLE, which the procedures use. */
export function checkVersion(version: string): void {
  const [, major = '0', minor = '0'] = /^(\d+)\.(\d+)/.exec(version.replace(/^5\.5\.5-/, '')) ?? []
  const number = Number(major) * 100 + Number(minor)
  if (/mariadb/i.test(version) ? number >= 1006 : number >= 800) return
  throw new StoreError(`the server is ${version}: leases need MySQL 8.0 or newer, or MariaDB 10.6 or newer`, {
    outcome: 'none',
  })
}
