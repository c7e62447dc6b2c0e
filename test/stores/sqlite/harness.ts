// Helpers for the SQLite tests. Cases are data, so that each runs on all drivers.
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

export interface SqliteCase {
  readonly name: string
  run(fixture: SqliteFixture): Promise<void> | void
}

/** A temporary folder for one case. Its stores and connections are closed afterwards. */
export interface SqliteFixture {
  readonly Database: SqliteDatabaseClass
  readonly folder: string
  readonly path: string
  /** Opens the store of `path`, or as the options say. */
  createStore(options?: Partial<SqliteStoreOptions>): SqliteStore
  /** Another program's connection to the same file. */
  connect(path?: string): SqliteDatabase
}

export async function runCase(one: SqliteCase, Database: SqliteDatabaseClass): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-sqlite-'))
  const path = join(folder, 'leases.db')
  const stores: SqliteStore[] = []
  const connections: SqliteDatabase[] = []
  try {
    await inTime(one, {
      Database,
      folder,
      path,
      createStore(options = {}) {
        const store = sqliteStore({ path, Database, ...options })
        stores.push(store)
        return store
      },
      connect(of = path) {
        const db = new Database(of)
        connections.push(db)
        return db
      },
    })
  } finally {
    for (const store of stores) await store.close()
    for (const db of connections) if (db.open !== false && db.isOpen !== false) db.close()
    rmSync(folder, { recursive: true, force: true })
  }
}

/** A case that hangs fails, also where no test runner watches over it. */
async function inTime(one: SqliteCase, fixture: SqliteFixture): Promise<void> {
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error(`not done within ${CASE_MS} ms`)), CASE_MS)
  })
  try {
    await Promise.race([one.run(fixture), late])
  } finally {
    clearTimeout(timer)
  }
}

const CASE_MS = 50_000

/** Matches a StoreError with the outcome `none` and this message. */
export const matchNotApplied = (pattern: RegExp) => (error: unknown) => {
  assert.ok(error instanceof StoreError, String(error))
  assert.equal(error.outcome, 'none')
  assert.match(error.message, pattern)
  return true
}

export const makeAcquireRequest = (key: string, claim: string, more: Partial<AcquireRequest> = {}): AcquireRequest => ({
  key,
  claim,
  holder: `holder of ${claim}`,
  ttlMs: 30_000,
  ...more,
})

export const makeGrant = (key: string, claim: string, token = 1): Grant => ({
  key,
  claim,
  token,
  holder: `holder of ${claim}`,
})

/** This machine's clock, whose time of day can be set. */
export class SettableClock implements Clock {
  shiftMs = 0
  readonly monoMs = systemClock.monoMs
  readonly setTimer = systemClock.setTimer
  wallMs(): number {
    return systemClock.wallMs() + this.shiftMs
  }
}

/** The longest time for which timers could not fire while `run` went on. */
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
 * A driver whose statements can be made to fail. `failing` gets the text of a statement about to run, and throws or
 * not.
 */
export function createFaultyDriver(Database: SqliteDatabaseClass, failing: (sql: string) => void): SqliteDatabaseClass {
  return class extends Database {
    override prepare(sql: string) {
      const statement = super.prepare(sql)
      const wrapped = Object.create(statement)
      for (const name of ['run', 'get', 'all', 'raw', 'setReturnArrays'] as const) {
        const method = statement[name] as ((...values: unknown[]) => unknown) | undefined
        if (method === undefined) continue
        const value = (...values: unknown[]) => {
          if (name === 'run' || name === 'get' || name === 'all') failing(sql)
          return method.apply(statement, values)
        }
        Object.defineProperty(wrapped, name, { value }) // some drivers have read-only methods
      }
      return wrapped
    }
  }
}

/** An error as the drivers throw it. */
export const makeDriverError = (message: string, code: string, errcode: number): Error =>
  Object.assign(new Error(message), { code, errcode })
