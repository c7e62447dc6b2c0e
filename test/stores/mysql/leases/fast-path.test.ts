// The fast path for keys that the process has released itself: it has to decide as the procedures do, and to leave all
// other cases to them. It exists for MariaDB only.
import type { RowDataPacket } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { MysqlDriver } from '../../../../src/stores/mysql/driver/mysql2.js'
import { buildNames } from '../../../../src/stores/mysql/driver/names.js'
import { type MysqlStore, mysqlFence } from '../../../../src/stores/mysql/index.js'
import { FastPath } from '../../../../src/stores/mysql/leases/fast-path.js'
import { isMysql } from '../../../servers/mysql.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createLenientClock } from '../../shared/sql/timing.js'
import { disablePruning } from '../../shared/without-pruning.js'
import {
  acquireOrThrow,
  expectRejection,
  HOUR_MS,
  lockRow,
  MysqlFixture,
  makeAcquireRequest,
  makeGrant,
  uniqueName,
} from '../harness.js'

const bench = MysqlFixture.forSuite()

/** How many procedures the server has executed so far. */
async function calls(): Promise<number> {
  const [[row]] = await bench.sharedPool.query<RowDataPacket[]>("SHOW GLOBAL STATUS LIKE 'Com_call_procedure'")
  return Number(row?.Value)
}

/** Keys for which the store uses the fast path. */
async function fastKeys(store: MysqlStore, count: number): Promise<string[]> {
  disablePruning()
  const keys = Array.from({ length: count }, () => uniqueName())
  const pairs = async (claim: string) => {
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, claim, { holder: 'one' })))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, claim))))
  }
  await waitUntil('the fast path', async () => {
    const before = await calls()
    await pairs(uniqueName('claim'))
    return (await calls()) === before
  })
  return keys
}

/** Acquires keys through another store. Closing that store waits for its pruning, which calls a procedure. */
async function grantedElsewhere(table: string, keys: readonly string[]): Promise<void> {
  const store = bench.createStore({ table, clock: createLenientClock() })
  await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'x')))
  await store.close()
}

describe.skipIf(isMysql)('the fast path', () => {
  it('remembers the latest 10,000 released keys only', async () => {
    const clock = createLenientClock()
    const fastPath = new FastPath(new MysqlDriver(bench.sharedPool, clock), buildNames({}), clock)
    for (let i = 0; i <= 10_000; i++) fastPath.markUncontended(`key ${i}`)
    await waitUntil('the version of the server', () => fastPath.canRelease('key 10000'))
    expect([fastPath.canRelease('key 0'), fastPath.canRelease('key 1')]).toEqual([false, true])
  })

  for (const count of [1, 3, 50]) {
    it(`acquires and releases ${count} keys without a procedure, and locks no other row`, async () => {
      const table = uniqueName('plain')
      const store = bench.createStore({ table })
      await store.install()
      const keys = await fastKeys(store, count)
      const other = Array.from({ length: 8 }, () => uniqueName('other'))
      await grantedElsewhere(table, other)
      const locks = await Promise.all(other.map((key) => lockRow(bench.sharedPool, key, table)))
      const before = await calls()
      const tokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, `of ${key}`, { holder: 'one' })))
      expect(await calls()).toBe(before)
      for (const [i, key] of keys.entries()) {
        const { remainingMs = 0, ...record } = (await bench.createStore({ table }).inspect(key)) ?? {}
        expect(record).toMatchObject({ state: 'held', claim: `of ${key}`, holder: 'one', token: tokens[i] })
        expect(remainingMs).toBeGreaterThan(HOUR_MS / 2)
      }
      const between = await calls()
      expect(await Promise.all(keys.map((key) => store.release(makeGrant(key, `of ${key}`))))).toEqual(
        keys.map(() => ({ is: 'released' })),
      )
      expect(await calls()).toBe(between)
      for (const key of keys)
        expect(await bench.createStore({ table }).inspect(key)).toMatchObject({ state: 'free', claim: '' })
      for (const one of locks) await one.end()
    })
  }

  it('each key of a batch gets its own answer, and tokens rise', async () => {
    const [store, elsewhere] = [bench.createStore(), bench.createStore()]
    const keys = await fastKeys(store, 7)
    const [plain, held, waited, ended, ahead, late, another] = keys as [
      string,
      string,
      string,
      string,
      string,
      string,
      string,
    ]
    const before = await acquireOrThrow(store, plain, 'first', { holder: 'one' })
    await store.release(makeGrant(plain, 'first'))
    await acquireOrThrow(elsewhere, held, 'x')
    await acquireOrThrow(elsewhere, waited, 'x')
    await elsewhere.acquire(makeAcquireRequest(waited, 'y', { queue: { pollMs: HOUR_MS } }))
    await elsewhere.release(makeGrant(waited, 'x'))
    await elsewhere.withdraw(ended, 'claim')
    await acquireOrThrow(elsewhere, ahead, 'x', { tokenFloor: 9e15 })
    await elsewhere.release(makeGrant(ahead, 'x'))
    await acquireOrThrow(elsewhere, late, 'claim')
    await elsewhere.release(makeGrant(late, 'claim'))
    const ask = (key: string, more = {}) =>
      store.acquire(makeAcquireRequest(key, 'claim', { holder: 'one', ...more }), { timeoutMs: 8_000 })
    const answers = await Promise.all([
      ...[plain, held, waited, ended, ahead, late].map((key) => ask(key)),
      ask(another, { ttlMs: 600_000, holder: 'two' }),
    ])
    expect(answers).toMatchObject([
      { is: 'granted' },
      { because: 'held', holder: 'holder of x' },
      { because: 'reserved' },
      { because: 'ended' },
      { is: 'granted', token: 9e15 + 1 },
      { because: 'ended' },
      { is: 'granted', ttlMs: 600_000 },
    ])
    const record = await store.inspect(plain)
    expect(record).toMatchObject({ claim: 'claim', token: (answers[0] as { token: number }).token })
    expect(record?.token).toBeGreaterThan(before)
    expect(await store.inspect(another)).toMatchObject({ holder: 'two', ttlMs: 600_000 })
  })

  it('a locked row does not delay the other keys of its batch', async () => {
    const store = bench.createStore()
    const keys = await fastKeys(store, 3)
    const [locked = ''] = keys
    const lock = await lockRow(bench.sharedPool, locked)
    const asked = keys.map((key) =>
      store.acquire(makeAcquireRequest(key, 'a', { holder: 'one' }), { timeoutMs: 60_000 }),
    )
    expect(await Promise.all(asked.slice(1))).toMatchObject([{ is: 'granted' }, { is: 'granted' }])
    await lock.end()
    expect(await asked[0]).toMatchObject({ is: 'granted' })
  })

  it('each release of a batch gets its own answer: taken, expired, revoked, or with a waiter', async () => {
    const [store, elsewhere] = [bench.createStore(), bench.createStore()]
    const keys = await fastKeys(store, 5)
    const [, another, expired, revoked, waited] = keys as [string, string, string, string, string]
    await Promise.all(
      keys.map((key) => acquireOrThrow(store, key, 'a', { holder: 'one', ttlMs: key === expired ? 1 : HOUR_MS })),
    )
    await elsewhere.acquire(makeAcquireRequest(waited, 'w', { queue: { pollMs: HOUR_MS } }))
    await elsewhere.revoke(revoked)
    await waitUntil('it has expired', async () => (await elsewhere.inspect(expired))?.state === 'free')
    const answers = await Promise.all(
      keys.map((key) => store.release(makeGrant(key, key === another ? 'b' : 'a'), { timeoutMs: 10_000 })),
    )
    expect(answers).toEqual([
      { is: 'released' },
      { is: 'lost', reason: 'taken' },
      { is: 'lost', reason: 'expired' },
      { is: 'released' },
      { is: 'released' },
    ])
    expect(await elsewhere.inspect(another)).toMatchObject({ state: 'held', claim: 'a' })
    const look = 'SELECT reserved_us FROM holdfast_lease WHERE lease_key = ?'
    const [[row]] = await bench.sharedPool.query<RowDataPacket[]>(look, [Buffer.from(waited)])
    expect(Number(row?.reserved_us)).toBeGreaterThan(0)
    expect(await elsewhere.acquire(makeAcquireRequest(waited, 'x'))).toMatchObject({ because: 'reserved' })
    expect(await elsewhere.acquire(makeAcquireRequest(waited, 'w'))).toMatchObject({ is: 'granted' })
  })

  it('an acquire waits for a transaction that is tied to the last lease (whileHeld)', async () => {
    const store = bench.createStore({ clock: createLenientClock() })
    const keys = await fastKeys(store, 2)
    const [first] = await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a', { holder: 'one' })))
    const grant = { ...makeGrant(keys[0] ?? '', 'a', first), holder: 'one' }
    const tx = await bench.sharedPool.getConnection()
    await tx.beginTransaction()
    await mysqlFence().whileHeld(tx, grant)
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    const [refused, other] = await Promise.allSettled(
      keys.map((key) => store.acquire(makeAcquireRequest(key, 'b', { holder: 'one' }), { timeoutMs: 3_000 })),
    )
    expect(refused).toMatchObject({ status: 'rejected', reason: { outcome: 'none' } })
    expect(other).toMatchObject({ status: 'fulfilled', value: { is: 'granted' } })
    await tx.commit()
    tx.release()
    expect(await acquireOrThrow(store, grant.key, 'b')).toBeGreaterThan(grant.token)
  })

  it('when the fast path may have succeeded and the procedure fails, the outcome is unknown', async () => {
    const table = uniqueName('plain')
    const store = bench.createStore({ table, migrate: false })
    await bench.createStore({ table }).install()
    const [free, held] = (await fastKeys(store, 2)) as [string, string]
    await grantedElsewhere(table, [held])
    for (const operation of ['acquire', 'release'])
      await bench.sharedPool.query(`DROP PROCEDURE \`${table}_v2_${operation}\``)
    const asked = await Promise.all(
      [free, held].map((key) => expectRejection(store.acquire(makeAcquireRequest(key, 'a', { holder: 'one' })))),
    )
    for (const error of asked) expect(error).toMatchObject({ outcome: 'unknown', permanent: true })
    expect((await store.inspect(free))?.claim).toBe('a')
    const alone = await expectRejection(store.acquire(makeAcquireRequest(held, 'a', { holder: 'one' })))
    expect(alone).toMatchObject({ outcome: 'none', permanent: true })
  })

  it('an acquire that is aborted between the fast path and the procedure rejects with outcome none', async () => {
    const table = uniqueName('plain')
    const store = bench.createStore({ table })
    const [key] = (await fastKeys(store, 1)) as [string]
    await grantedElsewhere(table, [key])
    const before = await calls()
    const caller = new AbortController()
    const asked = expectRejection(
      store.acquire(makeAcquireRequest(key, 'a', { holder: 'one' }), { signal: caller.signal }),
    )
    await Promise.resolve() // the statement has been sent
    caller.abort()
    expect(await asked).toMatchObject({ outcome: 'none', message: expect.stringMatching(/aborted/) })
    expect(await calls()).toBe(before)
  })
})
