// At its `query_timeout`, pg only stops waiting, and the statement keeps running. The application's `rollback` would
// queue behind it and be dropped. So if a statement of Holdfast times out in the application's transaction, Holdfast
// delays the error until the connection responds to a probe, or else closes the connection.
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

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()
let records: ReturnType<typeof postgresRecords>

beforeAll(async () => {
  records = fixture.closeAfterSuite(postgresRecords(fixture.createPool()))
  await Promise.all([
    fence.install(fixture.createPool()),
    records.install(),
    fixture.server.sql('create table notes (id text)'),
  ])
})

/** Never elapses by itself. The odd value tells pg's timers from all others. */
const TIMEOUT_MS = HOUR_MS + 1

// pg reads this default when it creates a client, so it also reaches the pools that an ORM hides.
for (const { defaults } of [pg, createRequire(ORMS_FOLDER)('pg'), createRequire(LATEST_FOLDER)('pg')]) {
  defaults.query_timeout = TIMEOUT_MS
}

/** Returns a function that waits for a pending statement, and fires its `query_timeout` timer. */
function controlTimeouts(): () => Promise<void> {
  const setSpy = vi.spyOn(globalThis, 'setTimeout')
  const clearSpy = vi.spyOn(globalThis, 'clearTimeout')
  onTestFinished(() => void vi.restoreAllMocks())

  const findPendingTimers = () =>
    setSpy.mock.calls
      .map(([fire, ms], i) => ({ fire, ms, timer: setSpy.mock.results[i]?.value }))
      .filter(({ ms, timer }) => ms === TIMEOUT_MS && !clearSpy.mock.calls.some(([cleared]) => cleared === timer))
  return async () => {
    await waitUntil('a pending statement', () => findPendingTimers().length > 0)
    for (const { fire, timer } of findPendingTimers()) {
      clearTimeout(timer)
      fire()
    }
  }
}

async function openClient(name: 'pg' | OrmName): Promise<Pick<OpenedOrm, 'transaction'>> {
  if (name !== 'pg') {
    const orm = await (await loadOrms())[name]({ engine: 'postgres', url: fixture.server.url })
    onTestFinished(async () => void (await orm.close()))
    return orm
  }

  const pool = fixture.createPool()
  return {
    async transaction(work) {
      const tx = await pool.connect()
      await tx.query('begin')
      return work(tx as never, async () => {}).finally(() => tx.query('rollback').finally(() => tx.release()))
    },
  }
}

type BlockedCall = (tx: never) => Promise<unknown>
const runOnce = (tx: never, key: string) => onceInTransaction(tx, records, { key, fingerprint: 'f' }, async () => 1)

/** Each takes a lock in the transaction of `blocker`, and returns a call that has to wait for it. */
const BLOCKERS: Record<string, (blocker: pg.PoolClient, key: string) => Promise<BlockedCall>> = {
  async admit(blocker, key) {
    await fence.admit(blocker, makeGrant(key, 'a', 1))
    return (tx) => fence.admit(tx, makeGrant(key, 'b', 2))
  },
  async onceInTransaction(blocker, key) {
    await runOnce(blocker as never, key)
    return (tx) => runOnce(tx, key)
  },
  async whileHeld(blocker, key) {
    const store = fixture.createStore()
    const token = await acquireOrThrow(store, key, 'a')
    await store.close()
    await blocker.query('select from holdfast_lease where key = $1 for update', [key])
    return (tx) => fence.whileHeld(tx, makeGrant(key, 'a', token))
  },
}

async function takeLockFor(callName: string): Promise<{ blockedCall: BlockedCall; unblock(): Promise<unknown> }> {
  const blocker = await fixture.createPool().connect()
  onTestFinished(() => blocker.release(true))
  await blocker.query('begin')
  const blockedCall = (await BLOCKERS[callName]?.(blocker, uniqueName())) as BlockedCall
  return { blockedCall, unblock: () => blocker.query('rollback') }
}

const countSessions = async (where: string) =>
  (await fixture.server.sql(`select from pg_stat_activity where ${where}`)).length
const waitForLockWait = () => waitUntil('the wait for the lock', () => countSessions("wait_event_type = 'Lock'"))
const waitForRollback = () =>
  waitUntil(
    'no open transaction',
    async () => (await countSessions("state like 'idle in%' or wait_event_type = 'Lock'")) === 0,
  )

describe.each(['pg', ...ORMS, 'Prisma 8', 'Drizzle 1'] as const)('through %s', (name) => {
  it.each(Object.keys(BLOCKERS))(
    'after a timeout, %s rejects only once its connection can roll back, and names query_timeout',
    async (callName) => {
      const client = await openClient(name)
      const { blockedCall, unblock } = await takeLockFor(callName)
      const timeOut = controlTimeouts()
      const onRejected = vi.fn((error: unknown) => Promise.reject(error))
      const outcome = captureError(client.transaction((tx) => blockedCall(tx as never).catch(onRejected)))
      await waitForLockWait()

      // The blocked statement times out, and so do the first two probes that queue behind it.
      for (let i = 0; i < 3; i++) await timeOut()
      expect(onRejected).not.toHaveBeenCalled()

      await unblock()
      expect(await outcome).toMatchObject({ code: 'STORE_ERROR', message: expect.stringContaining('query_timeout') })
      await waitForRollback()
    },
  )
})

it.each(['pg', 'Drizzle', 'Drizzle 1', 'TypeORM', 'Knex'] as const)(
  'through %s, a connection that is still busy 25 seconds after the timeout is closed',
  async (name) => {
    const client = await openClient(name)
    const clock = createSkippingClock()
    const blocker = await fixture.connect()
    await blocker.query('select pg_advisory_lock(1)')
    const timeOut = controlTimeouts()

    const expectTimeoutToCloseConnection = async (tx: unknown) => {
      const executor = createClientExecutor(tx)
      const timeoutError = await captureError(
        withQueryTimeoutRecovery(clock, tx, executor).query('select pg_advisory_xact_lock(1)'),
      )

      // Without the lock, a connection that was still open would respond again.
      await blocker.query('select pg_advisory_unlock(1)')
      const nextQueryError = await captureError(executor.query('select 1'))
      expect(String(timeoutError)).toMatch(/query_timeout.*25 s/)
      expect(nextQueryError).toBeInstanceOf(Error)
      return 'checked'
    }

    // The rollback on the closed connection can fail too, so the checks are awaited apart from the transaction.
    const checked = deferred<Promise<string>>()
    const outcome = captureError(
      client.transaction((tx) => {
        const checking = expectTimeoutToCloseConnection(tx)
        checked.resolve(checking)
        return checking
      }),
    )
    await waitForLockWait()

    await timeOut() // the blocked statement
    await timeOut() // the first probe
    clock.skip(25_000)

    expect(await checked.promise).toBe('checked')
    await outcome
    await waitForRollback()
  },
)
