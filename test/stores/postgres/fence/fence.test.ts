// Fences in an application's Postgres database: in transactions of pg and postgres.js, as a column with a trigger, and
// tied to the lease (whileHeld). Negative controls show how simpler fences fail. Guarantee G7.
import postgres from 'postgres'
import { beforeAll, describe, expect, it } from 'vitest'
import { InvalidArgumentError, LeaseLostError, StaleTokenError } from '../../../../src/core/errors.js'
import { type PostgresTransaction, postgresFence, postgresStore } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createLenientClock, expireLease } from '../../shared/sql/timing.js'
import {
  acquireOrThrow,
  captureError,
  HOUR_MS,
  makeAcquireRequest,
  makeGrant,
  PostgresFixture,
  uniqueName,
} from '../harness.js'

const SERIALIZATION_FAILURE = '40001'
const UNDEFINED_COLUMN = '42703'
/** The SQLSTATE that the fence's trigger raises. */
const TRIGGER_STALE_TOKEN = 'HF001'

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()

beforeAll(async () => {
  const pool = fixture.createPool()
  // Concurrent installations must not fail each other.
  await Promise.all(Array.from({ length: 10 }, () => fence.install(pool)))
  await pool.query('create table register (name text primary key, value text, fence bigint)')
})

interface TestClient {
  /** Commits if `work` resolves, and rolls back if it rejects. */
  transaction: <T>(
    work: (tx: PostgresTransaction, query: (text: string) => Promise<unknown>) => Promise<T>,
  ) => Promise<T>
  close(): Promise<void>
}

/** A wrapper with only `query`. Like pg before 8.21, it does not report whether a transaction is open. */
const withOnlyQuery = (client: {
  query(text: string, values: unknown[]): Promise<{ rows: unknown[] }>
}): PostgresTransaction => ({
  query: (text, values) => client.query(text, values),
})

function openPg(): TestClient {
  const pool = fixture.createPool()
  return {
    async transaction(work) {
      const tx = await pool.connect()
      try {
        await tx.query('begin')
        const value = await work(tx, (text) => tx.query(text))
        await tx.query('commit')
        return value
      } catch (error) {
        await tx.query('rollback')
        throw error
      } finally {
        tx.release()
      }
    },
    async close() {},
  }
}

const CLIENTS: Record<string, () => TestClient> = {
  pg: openPg,
  'a client that has only `query`'() {
    const { transaction, close } = openPg()
    return { transaction: (work) => transaction((tx, query) => work(withOnlyQuery(tx as never), query)), close }
  },
  'postgres.js'() {
    const sql = postgres(fixture.server.url, { max: 4, onnotice: () => {} })
    return {
      transaction: (work) => sql.begin((tx) => work(tx, (text) => tx.unsafe(text) as never)) as never,
      close: () => sql.end({ timeout: 1 }),
    }
  },
}

describe.each(Object.entries(CLIENTS))('admit, in a transaction of %s', (clientName, openClient) => {
  it('admit accepts a higher token, or the highest token with the same claim, and rejects all others', async () => {
    const { transaction, close } = openClient()
    const key = uniqueName()
    const admit = (token: number, claim: string) => transaction((tx) => fence.admit(tx, makeGrant(key, claim, token)))

    // A comparison as text would reject 10 after 9, and 100 after 99.
    for (const [token, claim] of [
      [9, 'a'],
      [10, 'b'],
      [10, 'b'],
      [99, 'c'],
      [100, 'd'],
      [Number.MAX_SAFE_INTEGER, 'e'],
    ] as const) {
      await admit(token, claim)
    }

    for (const [token, claim] of [
      [99, 'c'], // was admitted earlier
      [Number.MAX_SAFE_INTEGER, 'f'], // the highest token, with another claim
      [Number.MAX_SAFE_INTEGER - 1, 'e'], // the latest claim, with a lower token
      [1, 'x'],
    ] as const) {
      const error = await captureError(admit(token, claim))
      expect(error).toBeInstanceOf(StaleTokenError)
      expect(error).toMatchObject({ resource: key, token, admitted: Number.MAX_SAFE_INTEGER })
    }
    await close()
  })

  it('a stale write is rolled back, and a check that is rolled back does not raise the token', async () => {
    const { transaction, close } = openClient()
    const key = uniqueName()
    const write = (token: number, claim: string, { failsAfterCheck = false } = {}) =>
      transaction(async (tx, query) => {
        await query(
          `insert into register values ('${key}', '${claim}') on conflict (name) do update set value = excluded.value`,
        )
        await fence.admit(tx, makeGrant(key, claim, token))
        if (failsAfterCheck) throw new Error('the work failed')
      })

    await write(5, 'five')
    await expect(write(8, 'eight', { failsAfterCheck: true })).rejects.toThrow('the work failed')
    await write(7, 'seven') // would be stale if token 8 had been stored
    await expect(write(6, 'six')).rejects.toBeInstanceOf(StaleTokenError)

    expect(await fixture.server.sql('select value from register where name = $1', [key])).toEqual([{ value: 'seven' }])
    await close()
  })

  it("when an old and a new holder write concurrently, the row ends up with the new holder's value", async () => {
    const { transaction, close } = openClient()

    // The order is not forced. The old holder either commits first or is rejected, so only the new one must succeed.
    for (let round = 0; round < 50; round++) {
      const key = uniqueName('race')
      const write = (token: number) =>
        transaction(async (tx, query) => {
          await fence.admit(tx, makeGrant(key, `claim ${token}`, token))
          await query(
            `insert into register values ('${key}', '${token}') on conflict (name) do update set value = excluded.value`,
          )
        })

      const [newHolderWrite] = await Promise.allSettled([write(2), write(1)])

      expect(newHolderWrite.status).toBe('fulfilled')
      expect(await fixture.server.sql('select value from register where name = $1', [key])).toEqual([{ value: '2' }])
    }
    await close()
  })

  it('admit and whileHeld reject outside a transaction, and admit stores nothing for invalid arguments', async () => {
    const key = uniqueName()
    const pool = fixture.createPool()
    const sql = postgres(fixture.server.url, { max: 1, onnotice: () => {} })
    const session = await fixture.connect()

    const pgClients = clientName === 'pg' ? [pool, session] : [withOnlyQuery(pool), withOnlyQuery(session)]
    const clientsWithoutTransaction = clientName === 'postgres.js' ? [sql] : pgClients
    for (const db of clientsWithoutTransaction) {
      // Without `begin`, the check can store its token before it rejects, so it gets a key of its own.
      await expect(fence.admit(db as never, makeGrant(uniqueName(), 'a', 5))).rejects.toThrow(InvalidArgumentError)
      await expect(fence.whileHeld(db as never, makeGrant(key, 'a', 5))).rejects.toThrow(/transaction/)
    }

    for (const invalidTx of [undefined, {}, 'x', () => {}]) {
      await expect(fence.admit(invalidTx as never, makeGrant(key, 'a', 5))).rejects.toThrow(InvalidArgumentError)
    }

    const { transaction, close } = openClient()
    for (const invalidField of [
      { token: 7.5 },
      { token: '7' },
      { token: 2 ** 53 },
      { token: undefined },
      { claim: '' },
      { key: '' },
    ]) {
      const grant = { ...makeGrant(key, 'a', 7), ...invalidField } as never
      await expect(transaction((tx) => fence.admit(tx, grant))).rejects.toThrow(InvalidArgumentError)
    }

    expect(await fixture.server.sql('select * from holdfast_fence where resource = $1', [key])).toEqual([])
    await sql.end({ timeout: 1 })
    await close()
  })
})

describe('simpler fences', () => {
  it('negative control: with a separate check before the write, an old holder can write last', async () => {
    const oldHolder = fixture.createPool({ max: 1 })
    const newHolder = fixture.createPool({ max: 1 })
    await oldHolder.query("insert into register values ('naive', '', 0)")
    const passesCheck = async (db: typeof oldHolder, token: number) =>
      Number((await db.query("select fence from register where name = 'naive'")).rows[0].fence) <= token

    expect(await passesCheck(oldHolder, 1)).toBe(true) // the old holder pauses here
    expect(await passesCheck(newHolder, 2)).toBe(true)
    await newHolder.query("update register set value = 'new', fence = 2 where name = 'naive'")
    await oldHolder.query("update register set value = 'old', fence = 1 where name = 'naive'")

    expect(await fixture.server.sql("select value from register where name = 'naive'")).toEqual([{ value: 'old' }])
  })

  it("negative control: if tokens are compared as text, '9' is higher than '10'", async () => {
    expect(await fixture.server.sql(`select '9' > '10' collate "C" as higher`)).toEqual([{ higher: true }])
  })
})

describe('statement and verify', () => {
  it('verify accepts rows as objects or as arrays, and throws for a stale token and for any other input', async () => {
    const tx = await fixture.connect()
    const key = uniqueName()
    const { sql, params } = fence.statement(makeGrant(key, 'a', 5))
    await tx.query('begin')

    fence.verify((await tx.query(sql, [...params])).rows)
    fence.verify((await tx.query({ text: sql, values: [...params], rowMode: 'array' })).rows)

    const staleStatement = fence.statement(makeGrant(key, 'b', 4))
    const { rows } = await tx.query(staleStatement.sql, [...staleStatement.params])
    expect(() => fence.verify(rows)).toThrow(StaleTokenError)
    await tx.query('rollback')

    for (const invalidRows of [undefined, [], [1], [{}], [{ resource: 'x' }], {}]) {
      expect(() => fence.verify(invalidRows as never)).toThrow(InvalidArgumentError)
    }
  })

  it('with the `resource` option, admit stores the token under that name', async () => {
    const tx = await fixture.connect()

    await tx.query('begin')
    await fence.admit(tx, makeGrant('some key', 'a', 5), { resource: 'orders' })
    await tx.query('commit')

    expect(await fixture.server.sql("select token from holdfast_fence where resource = 'orders'")).toEqual([
      { token: '5' },
    ])
  })
})

describe('a fence column in the application’s own table', () => {
  /** Updates a row under `fence.predicate`, and returns the result of its `verify`. */
  const update = async (name: string, token: number, ownCondition = 'true') => {
    const session = await fixture.connect()
    const { set, where, verify } = fence.predicate(makeGrant(name, `claim ${token}`, token))
    const text = `update register set value = 'by ${token}', ${set} where name = $1 and ${where} and ${ownCondition}`
    const { rowCount } = await session.query(text, [name])
    return verify(
      rowCount,
      async () => (await session.query('select fence from register where name = $1', [name])).rows[0]?.fence,
    )
  }

  it("a predicate's verify tells a write from a missing row, an unmatched condition and a stale token", async () => {
    const name = uniqueName()
    expect(await update(name, 5)).toBe('no such row')

    await fixture.server.sql("insert into register values ($1, 'new')", [name])
    expect(await update(name, 5)).toBe('written')
    expect(await update(name, 10)).toBe('written')
    expect(await update(name, 10)).toBe('written')

    expect(await update(name, 11, 'false')).toBe('not matched')
    await expect(update(name, 9)).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: 10 })
  })

  it('the trigger rejects an update that lowers or clears the fence column, even without a predicate', async () => {
    await fixture.server.sql('create table guarded (id int primary key, value text, fence bigint)')
    // The trigger's SQL is idempotent, and fails for a column that does not exist.
    for (let i = 0; i < 2; i++) await fixture.server.sql(fence.trigger({ table: 'guarded' }))
    const misspelledColumn = captureError(fixture.server.sql(fence.trigger({ table: 'guarded', column: 'fense' })))
    expect(await misspelledColumn).toMatchObject({ code: UNDEFINED_COLUMN })

    // An update may raise the token, or leave it unchanged.
    await fixture.server.sql("insert into guarded values (1, 'new', null)")
    await fixture.server.sql("update guarded set value = 'nine', fence = 9 where id = 1")
    await fixture.server.sql("update guarded set value = 'ten', fence = 10 where id = 1")
    await fixture.server.sql("update guarded set value = 'without a check' where id = 1")

    for (const staleToken of ['9', 'null', '-1']) {
      const staleUpdate = fixture.server.sql(`update guarded set value = 'late', fence = ${staleToken} where id = 1`)
      expect(await captureError(staleUpdate)).toMatchObject({
        code: TRIGGER_STALE_TOKEN,
        message: expect.stringMatching(/stale token/),
      })
    }
    expect(await fixture.server.sql('select * from guarded')).toEqual([
      { id: 1, value: 'without a check', fence: '10' },
    ])
  })

  it("when the fence's table, its function or the lease table is missing, the error says what to do", async () => {
    const uninstalledFence = postgresFence({ schema: 'absent', leases: { table: 'absent' } })
    const session = await fixture.connect()

    for (const tx of [session, withOnlyQuery(session)]) {
      for (const [call, advice] of [
        [() => uninstalledFence.admit(tx, makeGrant('k', 'a')), /call fence\.install\(pool\)/],
        [() => uninstalledFence.whileHeld(tx, makeGrant('k', 'a')), /set the `leases` option/],
      ] as const) {
        await session.query('begin')
        expect(await captureError(call())).toMatchObject({ outcome: 'none', message: expect.stringMatching(advice) })
        await session.query('rollback')
      }
    }

    await fixture.server.sql('create table not_guarded (fence bigint)')
    const triggerError = captureError(fixture.server.sql(uninstalledFence.trigger({ table: 'not_guarded' })))
    expect(await triggerError).toMatchObject({ message: expect.stringMatching(/call fence\.install\(\)/) })
  })

  it('schema, table and column names may contain SQL syntax, and invalid names are rejected', async () => {
    const oddlyNamedFence = postgresFence({ schema: 'my "schema"', table: `odd '\\ table` })
    await oddlyNamedFence.install(fixture.createPool())
    const tx = await fixture.connect()
    await tx.query('begin')
    await oddlyNamedFence.admit(tx, makeGrant('k', 'a', 3))
    await tx.query('commit')

    const column = `f' \\ $do$ o`
    await fixture.server.sql(`create table "my ""schema"""."T's" (id int, "${column}" bigint)`)
    // The second run has to find and replace the first trigger.
    for (let i = 0; i < 2; i++) {
      await fixture.server.sql(oddlyNamedFence.trigger({ schema: 'my "schema"', table: "T's", column }))
    }
    await fixture.server.sql(`insert into "my ""schema"""."T's" values (1, 5)`)
    const staleUpdate = fixture.server.sql(`update "my ""schema"""."T's" set "${column}" = 4`)
    expect(await captureError(staleUpdate)).toMatchObject({ code: TRIGGER_STALE_TOKEN })

    // A name in Postgres has at most 63 bytes.
    for (const invalidOptions of [{ table: '' }, { schema: 'x'.repeat(64) }, { table: 'a\0' }]) {
      expect(() => postgresFence(invalidOptions)).toThrow(InvalidArgumentError)
    }
  })
})

describe('whileHeld', () => {
  it('whileHeld allows renewals, but keeps other clients out until the commit, even after expiry', async () => {
    const store = fixture.createStore()
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')
    const tx = await fixture.connect()
    await tx.query('begin')
    await fence.whileHeld(tx, makeGrant(key, 'a', token))

    for (let i = 0; i < 3; i++) {
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])
      expect(await store.acquire(makeAcquireRequest(key, `other ${i}`))).toMatchObject({ is: 'held' })
    }

    // The lease expires, but the next acquire has to wait for the transaction's row lock.
    await expireLease(store, key, 'a')
    const nextAcquire = store.acquire(makeAcquireRequest(key, 'b', { ttlMs: 3_000 }), { timeoutMs: 20_000 })
    let isAnswered = false
    void nextAcquire.then(() => {
      isAnswered = true
    })
    await waitUntil('a wait', async () => (await fixture.server.sql('select from pg_locks where not granted')).length)
    expect(isAnswered).toBe(false)

    await tx.query("insert into register values ('tied', 'written in time')")
    const { rows } = await tx.query('select (extract(epoch from clock_timestamp()) * 1000000)::bigint as us')
    const beforeCommitUs = Number(rows[0].us)
    await tx.query('commit')
    expect(await nextAcquire).toMatchObject({ is: 'granted' })

    // The new lease has its full TTL, counted from the end of the wait.
    const [lease] = await fixture.server.sql<Record<string, string>>('select * from holdfast_lease where key = $1', [
      key,
    ])
    expect(Number(lease?.granted_us)).toBeGreaterThan(beforeCommitUs)
    expect(Number(lease?.expires_us) - Number(lease?.granted_us)).toBe(3_000_000)
  })

  it.each([
    ['a release does not wait for a whileHeld transaction, but the next acquire does', 'release'],
    ['a withdrawal does not wait for a whileHeld transaction, but the next acquire does', 'withdrawal'],
    ['a handover waits for a whileHeld transaction, and the lease stays held until then', 'handover'],
  ])('%s', async (_, ending) => {
    const store = fixture.createStore({ clock: createLenientClock() })
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')
    const tx = await fixture.connect()
    await tx.query('begin')
    await fence.whileHeld(tx, makeGrant(key, 'a', token))

    if (ending === 'release') expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
    if (ending === 'withdrawal') await store.withdraw(key, 'a')
    // A handover ends the old lease and grants the next in one request.
    const nextRequest = makeAcquireRequest(key, 'b', ending === 'handover' ? { replaces: 'a' } : {})
    expect(await captureError(store.acquire(nextRequest, { timeoutMs: 1_000 }))).toMatchObject({ outcome: 'none' })
    expect((await store.inspect(key))?.state).toBe(ending === 'handover' ? 'held' : 'free')

    await tx.query('commit')
    expect((await store.acquire(nextRequest)).token).toBeGreaterThan(token)
  })

  it('in a batch of acquires, only the one whose lease whileHeld has locked waits', async () => {
    const store = fixture.createStore()
    const keys = Array.from({ length: 6 }, () => uniqueName())
    const firstTokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'b')))

    const [lockedKey = '', ...otherKeys] = keys
    const lockedLease = await store.inspect(lockedKey)
    const tx = await fixture.connect()
    await tx.query('begin')
    await fence.whileHeld(tx, makeGrant(lockedKey, 'b', lockedLease?.token))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'b'))))

    // The store sends concurrent acquires as a batch.
    const [lockedAcquire, ...otherAcquires] = keys.map((key) =>
      store.acquire(makeAcquireRequest(key, 'c'), { timeoutMs: 20_000 }),
    )
    for (const response of await Promise.all(otherAcquires)) expect(response).toMatchObject({ is: 'granted' })
    expect((await store.inspect(lockedKey))?.state).toBe('free')
    await Promise.all(otherKeys.map((key) => store.release(makeGrant(key, 'c'))))

    await tx.query('commit')
    const delayedResponse = await lockedAcquire
    expect(delayedResponse).toMatchObject({ is: 'granted' })
    expect(delayedResponse?.token).toBeGreaterThan(firstTokens[0] ?? 0)
  })

  it('whileHeld rejects with the reason if the lease has expired, or was taken, revoked or released', async () => {
    const store = fixture.createStore()
    const session = await fixture.connect()
    const readLossReason = async (key: string, claim: string, token: number) => {
      await session.query('begin')
      const error = await captureError(fence.whileHeld(session, makeGrant(key, claim, token)))
      await session.query('rollback')
      expect(error).toBeInstanceOf(LeaseLostError)
      return (error as LeaseLostError).reason
    }

    const key = uniqueName()
    const firstToken = await acquireOrThrow(store, key, 'a', { ttlMs: 1 })
    await waitUntil('the expiry', async () => (await store.inspect(key))?.state === 'free')
    expect(await readLossReason(key, 'a', firstToken)).toBe('expired')

    const secondToken = await acquireOrThrow(store, key, 'b')
    expect(await readLossReason(key, 'a', firstToken)).toBe('taken')
    expect(await readLossReason(key, 'b', secondToken + 1)).toBe('taken') // the right claim with a wrong token

    await store.revoke(key)
    expect(await readLossReason(key, 'b', secondToken)).toBe('revoked')

    await store.release(makeGrant(key, 'b'))
    expect(await readLossReason(key, 'b', secondToken)).toBe('released')

    expect(await readLossReason(uniqueName(), 'x', 1)).toBe('taken') // a key that was never leased
  })

  it.each(['repeatable read', 'serializable'])(
    'at %s, whileHeld accepts a lease that was renewed after the snapshot, and rejects one that was taken',
    async (level) => {
      const store = fixture.createStore({ clock: createLenientClock() })
      const key = uniqueName()
      const token = await acquireOrThrow(store, key, 'a')
      const setExpiry = (expiresUsSql: string) =>
        fixture.server.sql(`update holdfast_lease set expires_us = ${expiresUsSql} where key = $1`, [key])

      // Both transactions take a snapshot in which the lease looks expired.
      await setExpiry('granted_us')
      const txBeforeTakeover = await fixture.connect()
      const txAfterTakeover = await fixture.connect()
      for (const tx of [txBeforeTakeover, txAfterTakeover]) {
        await tx.query(`begin isolation level ${level}`)
        await tx.query('select from holdfast_lease')
      }
      await setExpiry('granted_us + 60000000') // a minute, so that the lease can be renewed
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

      // The first check passes, and keeps the next holder out until the commit.
      await fence.whileHeld(txBeforeTakeover, makeGrant(key, 'a', token))
      await store.release(makeGrant(key, 'a'))
      expect(await captureError(store.acquire(makeAcquireRequest(key, 'b'), { timeoutMs: 1_000 }))).toMatchObject({
        outcome: 'none',
      })
      await txBeforeTakeover.query('commit')

      await acquireOrThrow(store, key, 'b')
      const error = await captureError(fence.whileHeld(txAfterTakeover, makeGrant(key, 'a', token)))
      expect(error).toMatchObject({ code: SERIALIZATION_FAILURE })
      await txAfterTakeover.query('rollback')
    },
  )

  it('negative control: a plain SELECT of the lease in a transaction does not keep other clients out', async () => {
    const store = fixture.createStore()
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')
    const tx = await fixture.connect()
    await tx.query('begin')
    const { rows } = await tx.query('select from holdfast_lease where key = $1 and token = $2', [key, token])
    expect(rows).toHaveLength(1)

    await expireLease(store, key, 'a')

    expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'granted' })
    await tx.query('commit') // succeeds, although another client now has the lease
  })
})

describe('a holder that pauses', () => {
  it("the fence rejects a paused holder's stale write, which overwrites newer data in a plain table", async () => {
    const store = postgresStore(fixture.createPool())
    const key = uniqueName()
    const holder = 'same-host:1' // both leases have this name, so it cannot tell them apart
    await fixture.server.sql('create table plain_register (value text)')
    await fixture.server.sql('create table fenced_register (value text)')
    for (const name of ['plain', 'fenced']) await fixture.server.sql(`insert into ${name}_register values ('')`)

    const writeBothTables = async (claim: string, token: number) => {
      const session = await fixture.connect()
      await session.query(`update plain_register set value = '${claim}'`)
      await session.query('begin')
      try {
        await fence.admit(session, { key, claim, token, holder })
        await session.query(`update fenced_register set value = '${claim}'`)
        await session.query('commit')
      } catch (error) {
        await session.query('rollback')
        throw error
      }
    }

    // The first holder pauses until its lease has expired and the second holder has written.
    const firstToken = await acquireOrThrow(store, key, 'first', { ttlMs: 50, holder })
    await waitUntil('the expiry', async () => (await store.inspect(key))?.state === 'free')
    const secondToken = await acquireOrThrow(store, key, 'second', { ttlMs: HOUR_MS, holder })
    await writeBothTables('second', secondToken)
    await expect(writeBothTables('first', firstToken)).rejects.toBeInstanceOf(StaleTokenError)

    expect(await fixture.server.sql('select value from plain_register')).toEqual([{ value: 'first' }])
    expect(await fixture.server.sql('select value from fenced_register')).toEqual([{ value: 'second' }])
    await store.close()
  })
})
