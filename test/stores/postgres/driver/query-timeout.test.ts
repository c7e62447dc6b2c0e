// An application whose pg pool has `query_timeout`, while a statement of Holdfast waits in its transaction.
import { createRequire } from 'node:module'
import pg from 'pg'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { deferred } from '../../../../src/core/deferred.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { createClientExecutor } from '../../../../src/stores/postgres/driver/application-transaction.js'
import { withQueryTimeoutRecovery } from '../../../../src/stores/postgres/driver/query-timeout.js'
import { postgresFence, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { waitUntil } from '../../../servers/waiting.js'
import {
  LATEST_FOLDER,
  loadOrms,
  type OpenedOrm,
  ORMS,
  ORMS_FOLDER,
  type OrmName,
} from '../../shared/sql/opened-orm.js'
import { acquireOrThrow, captureError, HOUR_MS, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()
const fence = postgresFence({ onEvent() {} })
let records: ReturnType<typeof postgresRecords>

beforeAll(async () => {
  records = bench.closeAfterSuite(postgresRecords(bench.createPool()))
  await Promise.all([
    fence.install(bench.createPool()),
    records.install(),
    bench.server.sql('create table notes (id text)'),
  ])
})

/** pg reads this default when it creates a client, so it also reaches the pools that an ORM hides. */
const TIMEOUT_MS = HOUR_MS + 1
for (const { defaults } of [pg, createRequire(ORMS_FOLDER)('pg'), createRequire(LATEST_FOLDER)('pg')]) {
  defaults.query_timeout = TIMEOUT_MS
}

/** Returns a function that waits for a pending statement, and lets it time out. */
function controlTimeouts(): () => Promise<void> {
  const [set, clear] = [vi.spyOn(globalThis, 'setTimeout'), vi.spyOn(globalThis, 'clearTimeout')]
  onTestFinished(() => void vi.restoreAllMocks())
  const pending = () =>
    set.mock.calls
      .map(([fire, ms], i) => ({ fire, ms, timer: set.mock.results[i]?.value }))
      .filter(({ ms, timer }) => ms === TIMEOUT_MS && !clear.mock.calls.some(([cleared]) => cleared === timer))
  return async () => {
    await waitUntil('a pending statement', () => pending().length > 0)
    for (const { fire, timer } of pending()) {
      clearTimeout(timer)
      fire()
    }
  }
}

async function open(name: 'pg' | OrmName): Promise<Pick<OpenedOrm, 'transaction'>> {
  if (name !== 'pg') {
    const orm = await (await loadOrms())[name]({ engine: 'postgres', url: bench.server.url })
    onTestFinished(async () => void (await orm.close()))
    return orm
  }
  const pool = bench.createPool()
  return {
    async transaction(work) {
      const tx = await pool.connect()
      await tx.query('begin')
      return work(tx as never, async () => {}).finally(() => tx.query('rollback').finally(() => tx.release()))
    },
  }
}

type Call = (tx: never) => Promise<unknown>
const once = (tx: never, key: string) => onceInTransaction(tx, records, { key, fingerprint: 'f' }, async () => 1)

/** Each takes a lock in the transaction `other`, and returns a call that has to wait for it. */
const WAITS: Record<string, (other: pg.PoolClient, key: string) => Promise<Call>> = {
  async admit(other, key) {
    await fence.admit(other, makeGrant(key, 'a', 1))
    return (tx) => fence.admit(tx, makeGrant(key, 'b', 2))
  },
  async onceInTransaction(other, key) {
    await once(other as never, key)
    return (tx) => once(tx, key)
  },
  async whileHeld(other, key) {
    const store = bench.createStore()
    const token = await acquireOrThrow(store, key, 'a')
    await store.close()
    await other.query('select from holdfast_lease where key = $1 for update', [key])
    return (tx) => fence.whileHeld(tx, makeGrant(key, 'a', token))
  },
}

async function block(call: string): Promise<{ waiting: Call; unblock(): Promise<unknown> }> {
  const other = await bench.createPool().connect()
  onTestFinished(() => other.release(true))
  await other.query('begin')
  const waiting = (await WAITS[call]?.(other, uniqueName())) as Call
  return { waiting, unblock: () => other.query('rollback') }
}

const count = async (where: string) => (await bench.server.sql(`select from pg_stat_activity where ${where}`)).length
const untilWaiting = () => waitUntil('the wait for the lock', () => count("wait_event_type = 'Lock'"))
const untilRolledBack = () =>
  waitUntil('no open transaction', async () => (await count("state like 'idle in%' or wait_event_type = 'Lock'")) === 0)

describe.each(['pg', ...ORMS, 'Prisma 8', 'Drizzle 1'] as const)('through %s', (name) => {
  it.each(Object.keys(WAITS))(
    '%s rejects only once its connection can roll back, and names the option',
    async (call) => {
      const [client, { waiting, unblock }] = [await open(name), await block(call)]
      const timeOut = controlTimeouts()
      const rejected = vi.fn((error: unknown) => Promise.reject(error))
      const outcome = captureError(client.transaction((tx) => waiting(tx as never).catch(rejected)))
      await untilWaiting()
      for (let n = 0; n < 3; n++) await timeOut()
      expect(rejected).not.toHaveBeenCalled()
      await unblock()
      expect(await outcome).toMatchObject({ code: 'STORE_ERROR', message: expect.stringContaining('query_timeout') })
      await untilRolledBack()
    },
  )
})

it.each(['pg', 'Drizzle', 'Drizzle 1', 'TypeORM', 'Knex'] as const)(
  'through %s, a connection that is still busy 25 seconds after the timeout is closed',
  async (name) => {
    const [client, clock, other] = [await open(name), createSkippingClock(), await bench.connect()]
    await other.query('select pg_advisory_lock(1)')
    const timeOut = controlTimeouts()
    const waiting = async (tx: unknown) => {
      const executor = createClientExecutor(tx)
      const error = await captureError(
        withQueryTimeoutRecovery(clock, tx, executor).query('select pg_advisory_xact_lock(1)'),
      )
      await other.query('select pg_advisory_unlock(1)')
      const later = await captureError(executor.query('select 1'))
      expect([String(error), later]).toEqual([expect.stringMatching(/query_timeout.*25 s/), expect.any(Error)])
      return 'checked'
    }
    const checked = deferred<Promise<string>>()
    const outcome = captureError(
      client.transaction((tx) => {
        const checking = waiting(tx)
        checked.resolve(checking)
        return checking
      }),
    )
    await untilWaiting()
    await timeOut()
    await timeOut()
    clock.skip(25_000)
    expect(await checked.promise).toBe('checked')
    await outcome
    await untilRolledBack()
  },
)
