// Helpers for the SQLite tests. A case is a plain object, so that it can run on every driver, also outside Vitest.
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type Clock, systemClock } from '../../../src/core/clock.js'
import { StoreError } from '../../../src/core/errors.js'
import type { AcquireRequest, Grant } from '../../../src/protocol/contract.js'
import {
  type SqliteDatabase,
  type SqliteDatabaseClass,
  type SqliteStore,
  type SqliteStoreOptions,
  sqliteStore,
} from '../../../src/stores/sqlite/index.js'

const CASE_TIMEOUT_MS = 50_000

export interface SqliteCase {
  readonly name: string
  run(fixture: SqliteFixture): Promise<void> | void
}

/** A temporary folder for one case. Its stores and connections are closed afterwards. */
export interface SqliteFixture {
  readonly Database: SqliteDatabaseClass
  readonly folder: string
  /** The lease file in `folder`. It does not exist yet when the case starts. */
  readonly path: string
  /** Opens a store. `path` and `Database` default to those of the fixture. */
  createStore(options?: Partial<SqliteStoreOptions>): SqliteStore
  /** Opens a plain driver connection, as another program would. By default, it connects to the lease file. */
  connect(path?: string): SqliteDatabase
}

export async function runCase(testCase: SqliteCase, Database: SqliteDatabaseClass): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-sqlite-'))
  const path = join(folder, 'leases.db')
  const stores: SqliteStore[] = []
  const connections: SqliteDatabase[] = []

  try {
    await runWithTimeout(testCase, {
      Database,
      folder,
      path,
      createStore(options = {}) {
        const store = sqliteStore({ path, Database, ...options })
        stores.push(store)
        return store
      },
      connect(filePath = path) {
        const db = new Database(filePath)
        connections.push(db)
        return db
      },
    })
  } finally {
    for (const store of stores) await store.close()
    // A case may have closed its connection. The drivers report that in either `open` or `isOpen`.
    for (const db of connections) if (db.open !== false && db.isOpen !== false) db.close()
    rmSync(folder, { recursive: true, force: true })
  }
}

/** Fails a case that hangs, since run-cases.ts has no test runner to enforce a timeout. */
async function runWithTimeout(testCase: SqliteCase, fixture: SqliteFixture): Promise<void> {
  let timer: NodeJS.Timeout | undefined
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error(`not done within ${CASE_TIMEOUT_MS} ms`)), CASE_TIMEOUT_MS)
  })
  try {
    await Promise.race([testCase.run(fixture), timeout])
  } finally {
    clearTimeout(timer)
  }
}

/** Matches a StoreError with the outcome `none` and this message. */
export const matchNotApplied = (pattern: RegExp) => (error: unknown) => {
  assert.ok(error instanceof StoreError, String(error))
  assert.equal(error.outcome, 'none')
  assert.match(error.message, pattern)
  return true
}

export const makeAcquireRequest = (
  key: string,
  claim: string,
  overrides: Partial<AcquireRequest> = {},
): AcquireRequest => ({
  key,
  claim,
  holder: `holder of ${claim}`,
  ttlMs: 30_000,
  ...overrides,
})

export const makeGrant = (key: string, claim: string, token = 1): Grant => ({
  key,
  claim,
  token,
  holder: `holder of ${claim}`,
})

/** The system clock, with a wall time that is shifted by `shiftMs`. Timers and monotonic time are not affected. */
export class SettableClock implements Clock {
  shiftMs = 0
  readonly monoMs = systemClock.monoMs
  readonly setTimer = systemClock.setTimer
  wallMs(): number {
    return systemClock.wallMs() + this.shiftMs
  }
}

/** Returns the longest time for which the event loop was blocked during `run`. */
export async function measureLongestBlockMs(run: () => Promise<unknown>): Promise<number> {
  let lastMs = performance.now()
  let longestMs = 0
  const measure = () => {
    longestMs = Math.max(longestMs, performance.now() - lastMs)
    lastMs = performance.now()
  }

  const timer = setInterval(measure, 5)
  await run()
  clearInterval(timer)
  measure()
  return longestMs
}

/**
 * Wraps a driver, so that `beforeStatement` gets the SQL of each prepared statement just before it runs. The callback
 * can record the SQL, or throw to make the statement fail. It does not see calls of `exec`.
 */
export function createFaultyDriver(
  Database: SqliteDatabaseClass,
  beforeStatement: (sql: string) => void,
): SqliteDatabaseClass {
  return class extends Database {
    override prepare(sql: string) {
      const statement = super.prepare(sql)
      const wrapped = Object.create(statement)
      for (const name of ['run', 'get', 'all', 'raw', 'setReturnArrays'] as const) {
        const method = statement[name] as ((...values: unknown[]) => unknown) | undefined
        if (method === undefined) continue
        const wrappedMethod = (...values: unknown[]) => {
          if (name === 'run' || name === 'get' || name === 'all') beforeStatement(sql)
          return method.apply(statement, values)
        }
        Object.defineProperty(wrapped, name, { value: wrappedMethod }) // some drivers have read-only methods
      }
      return wrapped
    }
  }
}

/** Creates an error as the drivers throw it. `code` is the name of SQLite's result code, and `errcode` its number. */
export const makeDriverError = (message: string, code: string, errcode: number): Error =>
  Object.assign(new Error(message), { code, errcode })
