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

const bench = PostgresFixture.forSuite()
const fence = postgresFence()

beforeAll(async () => {
  const pool = bench.createPool()
  await Promise.all(Array.from({ length: 10 }, () => fence.install(pool)))
  await pool.query('create table register (name text primary key, value text, fence bigint)')
})

type Run = <T>(work: (tx: PostgresTransaction, query: (text: string) => Promise<unknown>) => Promise<T>) => Promise<T>

/** A wrapper with only `query`, which does not tell whether a transaction is open. So does pg before 8.21. */
const queryOnly = (client: {
  query(text: string, values: unknown[]): Promise<{ rows: unknown[] }>
}): PostgresTransaction => ({
  query: (text, values) => client.query(text, values),
})

const ways: Record<string, () => { run: Run; end(): Promise<void> }> = {
  pg() {
    const pool = bench.createPool()
    return {
      async run(work) {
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
      async end() {},
    }
  },
  'a client that does not tell whether it is in one'() {
    const { run, end } = (ways.pg as () => { run: Run; end(): Promise<void> })()
    return { run: (work) => run((tx, query) => work(queryOnly(tx as never), query)), end }
  },
  'postgres.js'() {
    const sql = postgres(bench.server.url, { max: 4, onnotice: () => {} })
    return {
      run: (work) => sql.begin((tx) => work(tx, (text) => tx.unsafe(text) as never)) as never,
      end: () => sql.end({ timeout: 1 }),
    }
  },
}

describe.each(Object.keys(ways))('admit, in a transaction of %s', (way) => {
  const made = () => (ways[way] as () => { run: Run; end(): Promise<void> })()

  it('admits a bigger token, and the last one again for the same claim; refuses all others', async () => {
    const { run, end } = made()
    const key = uniqueName()
    const admit = (token: number, claim: string) => run((tx) => fence.admit(tx, makeGrant(key, claim, token)))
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
      [99, 'c'],
      [Number.MAX_SAFE_INTEGER, 'f'],
      [Number.MAX_SAFE_INTEGER - 1, 'e'],
      [1, 'x'],
    ] as const) {
      const error = await captureError(admit(token, claim))
      expect(error).toBeInstanceOf(StaleTokenError)
      expect(error).toMatchObject({ resource: key, token, admitted: Number.MAX_SAFE_INTEGER })
    }
    await end()
  })

  it('a refused write is rolled back, and a check that is rolled back has no effect', async () => {
    const { run, end } = made()
    const key = uniqueName()
    const write = (token: number, claim: string, fail = false) =>
      run(async (tx, query) => {
        await query(
          `insert into register values ('${key}', '${claim}') on conflict (name) do update set value = excluded.value`,
        )
        await fence.admit(tx, makeGrant(key, claim, token))
        if (fail) throw new Error('mine')
      })
    await write(5, 'five')
    await expect(write(8, 'eight', true)).rejects.toThrow('mine')
    await write(7, 'seven')
    await expect(write(6, 'six')).rejects.toBeInstanceOf(StaleTokenError)
    expect(await bench.server.sql('select value from register where name = $1', [key])).toEqual([{ value: 'seven' }])
    await end()
  })

  it('when an old and a new holder write at the same time, the row ends with the write of the new one', async () => {
    const { run, end } = made()
    for (let round = 0; round < 50; round++) {
      const key = uniqueName('race')
      const write = (token: number) =>
        run(async (tx, query) => {
          await fence.admit(tx, makeGrant(key, `claim ${token}`, token))
          await query(
            `insert into register values ('${key}', '${token}') on conflict (name) do update set value = excluded.value`,
          )
        })
      const outcomes = await Promise.allSettled([write(2), write(1)])
      expect(outcomes[0]?.status).toBe('fulfilled')
      expect(await bench.server.sql('select value from register where name = $1', [key])).toEqual([{ value: '2' }])
    }
    await end()
  })

  it('rejects outside a transaction, on a pool, and for an invalid grant, which changes nothing', async () => {
    const key = uniqueName()
    const pool = bench.createPool()
    const sql = postgres(bench.server.url, { max: 1, onnotice: () => {} })
    const session = await bench.connect()
    const outside =
      way === 'postgres.js' ? [sql] : way === 'pg' ? [pool, session] : [queryOnly(pool), queryOnly(session)]
    for (const db of outside) {
      await expect(fence.admit(db as never, makeGrant(uniqueName(), 'a', 5))).rejects.toThrow(InvalidArgumentError)
      await expect(fence.whileHeld(db as never, makeGrant(key, 'a', 5))).rejects.toThrow(/transaction/)
    }
    for (const invalid of [undefined, {}, 'x', () => {}]) {
      await expect(fence.admit(invalid as never, makeGrant(key, 'a', 5))).rejects.toThrow(InvalidArgumentError)
    }
    const { run, end } = made()
    for (const no of [
      { token: 7.5 },
      { token: '7' },
      { token: 2 ** 53 },
      { token: undefined },
      { claim: '' },
      { key: '' },
    ]) {
      const grant = { ...makeGrant(key, 'a', 7), ...no } as never
      await expect(run((tx) => fence.admit(tx, grant))).rejects.toThrow(InvalidArgumentError)
    }
    expect(await bench.server.sql('select * from holdfast_fence where resource = $1', [key])).toEqual([])
    await sql.end({ timeout: 1 })
    await end()
  })
})

describe('simpler fences', () => {
  it('negative control: with a check before the write, an old holder can write last', async () => {
    const [old, young] = [bench.createPool({ max: 1 }), bench.createPool({ max: 1 })]
    await old.query("insert into register values ('naive', '', 0)")
    const check = async (db: typeof old, token: number) =>
      Number((await db.query("select fence from register where name = 'naive'")).rows[0].fence) <= token
    expect(await check(old, 1)).toBe(true) // the old holder pauses here
    expect(await check(young, 2)).toBe(true)
    await young.query("update register set value = 'young', fence = 2 where name = 'naive'")
    await old.query("update register set value = 'old', fence = 1 where name = 'naive'")
    expect(await bench.server.sql("select value from register where name = 'naive'")).toEqual([{ value: 'old' }])
  })

  it("negative control: compared as text, '9' is bigger than '10'", async () => {
    expect(await bench.server.sql(`select '9' > '10' collate "C" as beats`)).toEqual([{ beats: true }])
  })
})

describe('statement and verify', () => {
  it('verify takes rows as objects or as arrays, and refuses anything else', async () => {
    const pool = await bench.connect()
    const key = uniqueName()
    const { sql, params } = fence.statement(makeGrant(key, 'a', 5))
    await pool.query('begin')
    fence.verify((await pool.query(sql, [...params])).rows)
    fence.verify((await pool.query({ text: sql, values: [...params], rowMode: 'array' })).rows)
    const stale = fence.statement(makeGrant(key, 'b', 4))
    const { rows } = await pool.query(stale.sql, [...stale.params])
    expect(() => fence.verify(rows)).toThrow(StaleTokenError)
    await pool.query('rollback')
    for (const no of [undefined, [], [1], [{}], [{ resource: 'x' }], {}]) {
      expect(() => fence.verify(no as never)).toThrow(InvalidArgumentError)
    }
  })

  it('the resource can have another name than the key', async () => {
    const pool = await bench.connect()
    await pool.query('begin')
    await fence.admit(pool, makeGrant('some key', 'a', 5), { resource: 'orders' })
    await pool.query('commit')
    expect(await bench.server.sql("select token from holdfast_fence where resource = 'orders'")).toEqual([
      { token: '5' },
    ])
  })
})

describe('a fence column in the application’s own table', () => {
  const update = async (name: string, token: number, extra = 'true') => {
    const pool = await bench.connect()
    const { set, where, verify } = fence.predicate(makeGrant(name, `claim ${token}`, token))
    const text = `update register set value = 'by ${token}', ${set} where name = $1 and ${where} and ${extra}`
    const { rowCount } = await pool.query(text, [name])
    return verify(
      rowCount,
      async () => (await pool.query('select fence from register where name = $1', [name])).rows[0]?.fence,
    )
  }

  it('verify distinguishes written, stale, no such row and not matched', async () => {
    const name = uniqueName()
    expect(await update(name, 5)).toBe('no such row')
    await bench.server.sql("insert into register values ($1, 'new')", [name])
    expect(await update(name, 5)).toBe('written')
    expect(await update(name, 10)).toBe('written')
    expect(await update(name, 10)).toBe('written')
    expect(await update(name, 11, 'false')).toBe('not matched')
    await expect(update(name, 9)).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: 10 })
  })

  it('the trigger refuses updates that lower the column without a check', async () => {
    await bench.server.sql('create table guarded (id int primary key, value text, fence bigint)')
    for (let i = 0; i < 2; i++) await bench.server.sql(fence.trigger({ table: 'guarded' }))
    const misspelt = captureError(bench.server.sql(fence.trigger({ table: 'guarded', column: 'fense' })))
    expect(await misspelt).toMatchObject({ code: '42703' })
    await bench.server.sql("insert into guarded values (1, 'new', null)")
    await bench.server.sql("update guarded set value = 'nine', fence = 9 where id = 1")
    await bench.server.sql("update guarded set value = 'ten', fence = 10 where id = 1")
    await bench.server.sql("update guarded set value = 'without a check' where id = 1")
    for (const bad of ['9', 'null', '-1']) {
      expect(
        await captureError(bench.server.sql(`update guarded set value = 'late', fence = ${bad} where id = 1`)),
      ).toMatchObject({
        code: 'HF001',
        message: expect.stringMatching(/stale token/),
      })
    }
    expect(await bench.server.sql('select * from guarded')).toEqual([{ id: 1, value: 'without a check', fence: '10' }])
  })

  it('when a table or function is missing, the error says what to do', async () => {
    const absent = postgresFence({ schema: 'absent', leases: { table: 'absent' } })
    const session = await bench.connect()
    for (const tx of [session, queryOnly(session)]) {
      for (const [step, advice] of [
        [() => absent.admit(tx, makeGrant('k', 'a')), /call fence\.install\(pool\)/],
        [() => absent.whileHeld(tx, makeGrant('k', 'a')), /set the `leases` option/],
      ] as const) {
        await session.query('begin')
        expect(await captureError(step())).toMatchObject({ outcome: 'none', message: expect.stringMatching(advice) })
        await session.query('rollback')
      }
    }
    await bench.server.sql('create table not_guarded (fence bigint)')
    const trigger = captureError(bench.server.sql(absent.trigger({ table: 'not_guarded' })))
    expect(await trigger).toMatchObject({ message: expect.stringMatching(/call fence\.install\(\)/) })
  })

  it('schema, table and column may have any name, and SQL in them is not executed', async () => {
    const odd = postgresFence({ schema: 'my "schema"', table: `odd '\\ table` })
    await odd.install(bench.createPool())
    const pool = await bench.connect()
    await pool.query('begin')
    await odd.admit(pool, makeGrant('k', 'a', 3))
    await pool.query('commit')
    const column = `f' \\ $do$ o`
    await bench.server.sql(`create table "my ""schema"""."T's" (id int, "${column}" bigint)`)
    for (let i = 0; i < 2; i++) {
      await bench.server.sql(odd.trigger({ schema: 'my "schema"', table: "T's", column }))
    }
    await bench.server.sql(`insert into "my ""schema"""."T's" values (1, 5)`)
    const lowers = bench.server.sql(`update "my ""schema"""."T's" set "${column}" = 4`)
    expect(await captureError(lowers)).toMatchObject({ code: 'HF001' })
    for (const bad of [{ table: '' }, { schema: 'x'.repeat(64) }, { table: 'a\0' }]) {
      expect(() => postgresFence(bad)).toThrow(InvalidArgumentError)
    }
  })
})

describe('whileHeld', () => {
  it('no other client is granted the lease before the transaction ends, even after expiry; renewals go on', async () => {
    const store = bench.createStore()
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')
    const pool = await bench.connect()
    await pool.query('begin')
    await fence.whileHeld(pool, makeGrant(key, 'a', token))
    for (let i = 0; i < 3; i++) {
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])
      expect(await store.acquire(makeAcquireRequest(key, `other ${i}`))).toMatchObject({ is: 'held' })
    }
    await expireLease(store, key, 'a')
    const next = store.acquire(makeAcquireRequest(key, 'b', { ttlMs: 3_000 }), { timeoutMs: 20_000 })
    let done = false
    void next.then(() => {
      done = true
    })
    await waitUntil('a wait', async () => (await bench.server.sql('select from pg_locks where not granted')).length)
    expect(done).toBe(false)
    await pool.query("insert into register values ('tied', 'written in time')")
    const { rows } = await pool.query('select (extract(epoch from clock_timestamp()) * 1000000)::bigint as us')
    await pool.query('commit')
    expect(await next).toMatchObject({ is: 'granted' })
    const [lease] = await bench.server.sql<Record<string, string>>('select * from holdfast_lease where key = $1', [key])
    expect(Number(lease?.granted_us)).toBeGreaterThan(Number(rows[0].us)) // the ttl counts from after the wait
    expect(Number(lease?.expires_us) - Number(lease?.granted_us)).toBe(3_000_000)
  })

  it.each(['release', 'withdrawal', 'handover'])(
    'a %s does not wait for the transaction, the next acquire does',
    async (how) => {
      const store = bench.createStore({ clock: createLenientClock() })
      const key = uniqueName()
      const token = await acquireOrThrow(store, key, 'a')
      const pool = await bench.connect()
      await pool.query('begin')
      await fence.whileHeld(pool, makeGrant(key, 'a', token))
      if (how === 'release') expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
      if (how === 'withdrawal') await store.withdraw(key, 'a')
      const next = makeAcquireRequest(key, 'b', how === 'handover' ? { replaces: 'a' } : {})
      expect(await captureError(store.acquire(next, { timeoutMs: 1_000 }))).toMatchObject({ outcome: 'none' })
      expect((await store.inspect(key))?.state).toBe(how === 'handover' ? 'held' : 'free')
      await pool.query('commit')
      expect((await store.acquire(next)).token).toBeGreaterThan(token)
    },
  )

  it('in a batch of acquires only the one whose lease is tied to a transaction waits', async () => {
    const store = bench.createStore()
    const keys = Array.from({ length: 6 }, () => uniqueName())
    const tokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'a'))))
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'b')))
    const [tied = '', ...others] = keys
    const record = await store.inspect(tied)
    const pool = await bench.connect()
    await pool.query('begin')
    await fence.whileHeld(pool, makeGrant(tied, 'b', record?.token))
    await Promise.all(keys.map((key) => store.release(makeGrant(key, 'b'))))
    const asked = keys.map((key) => store.acquire(makeAcquireRequest(key, 'c'), { timeoutMs: 20_000 }))
    for (const answer of await Promise.all(asked.slice(1))) expect(answer).toMatchObject({ is: 'granted' })
    expect((await store.inspect(tied))?.state).toBe('free')
    await Promise.all(others.map((key) => store.release(makeGrant(key, 'c'))))
    await pool.query('commit')
    const next = await asked[0]
    expect(next).toMatchObject({ is: 'granted' })
    expect(next?.token).toBeGreaterThan(tokens[0] ?? 0)
  })

  it('rejects for a grant whose lease has expired, was released, revoked or taken, or has another token', async () => {
    const store = bench.createStore()
    const pool = await bench.connect()
    const reason = async (key: string, claim: string, token: number) => {
      await pool.query('begin')
      const error = await captureError(fence.whileHeld(pool, makeGrant(key, claim, token)))
      await pool.query('rollback')
      expect(error).toBeInstanceOf(LeaseLostError)
      return (error as LeaseLostError).reason
    }
    const key = uniqueName()
    const first = await acquireOrThrow(store, key, 'a', { ttlMs: 1 })
    await waitUntil('its end', async () => (await store.inspect(key))?.state === 'free')
    expect(await reason(key, 'a', first)).toBe('expired')
    const second = await acquireOrThrow(store, key, 'b')
    expect(await reason(key, 'a', first)).toBe('taken')
    expect(await reason(key, 'b', second + 1)).toBe('taken')
    await store.revoke(key)
    expect(await reason(key, 'b', second)).toBe('revoked')
    await store.release(makeGrant(key, 'b'))
    expect(await reason(key, 'b', second)).toBe('released')
    expect(await reason(uniqueName(), 'x', 1)).toBe('taken')
  })

  it.each(['repeatable read', 'serializable'])(
    'at %s it works if the lease was renewed since the transaction began, and rejects if another client has it',
    async (level) => {
      const store = bench.createStore({ clock: createLenientClock() })
      const key = uniqueName()
      const token = await acquireOrThrow(store, key, 'a')
      const setExpiry = (us: string) =>
        bench.server.sql(`update holdfast_lease set expires_us = ${us} where key = $1`, [key])
      await setExpiry('granted_us') // the transactions see a ttl that is over
      const [early, late] = [await bench.connect(), await bench.connect()]
      for (const session of [early, late]) {
        await session.query(`begin isolation level ${level}`)
        await session.query('select from holdfast_lease')
      }
      await setExpiry('granted_us + 60000000')
      expect(await store.renew([{ key, claim: 'a', ttlMs: 3_600_000 }])).toMatchObject([{ is: 'renewed' }])
      await fence.whileHeld(early, makeGrant(key, 'a', token))
      await store.release(makeGrant(key, 'a'))
      expect(await captureError(store.acquire(makeAcquireRequest(key, 'b'), { timeoutMs: 1_000 }))).toMatchObject({
        outcome: 'none',
      })
      await early.query('commit')
      await acquireOrThrow(store, key, 'b')
      expect(await captureError(fence.whileHeld(late, makeGrant(key, 'a', token)))).toMatchObject({ code: '40001' })
      await late.query('rollback')
    },
  )

  it('negative control: a SELECT of the lease in the transaction does not keep others out', async () => {
    const store = bench.createStore()
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')
    const pool = await bench.connect()
    await pool.query('begin')
    const { rows } = await pool.query('select from holdfast_lease where key = $1 and token = $2', [key, token])
    expect(rows).toHaveLength(1)
    await expireLease(store, key, 'a')
    expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'granted' })
    await pool.query('commit') // after another has been granted the lease
  })
})

describe('a holder that pauses', () => {
  it('its late write is refused by the fence, and overwrites newer data in a table without one', async () => {
    const store = postgresStore(bench.createPool())
    const key = uniqueName()
    const holder = 'same-host:1'
    await bench.server.sql('create table plain_register (value text)')
    await bench.server.sql('create table fenced_register (value text)')
    for (const name of ['plain', 'fenced']) await bench.server.sql(`insert into ${name}_register values ('')`)
    const write = async (claim: string, token: number) => {
      const pool = await bench.connect()
      await pool.query(`update plain_register set value = '${claim}'`)
      await pool.query('begin')
      try {
        await fence.admit(pool, { key, claim, token, holder })
        await pool.query(`update fenced_register set value = '${claim}'`)
        await pool.query('commit')
      } catch (error) {
        await pool.query('rollback')
        throw error
      }
    }
    const first = await acquireOrThrow(store, key, 'first', { ttlMs: 50, holder })
    await waitUntil('its end', async () => (await store.inspect(key))?.state === 'free')
    const second = await acquireOrThrow(store, key, 'second', { ttlMs: HOUR_MS, holder })
    await write('second', second)
    await expect(write('first', first)).rejects.toBeInstanceOf(StaleTokenError)
    expect(await bench.server.sql('select value from plain_register')).toEqual([{ value: 'first' }])
    expect(await bench.server.sql('select value from fenced_register')).toEqual([{ value: 'second' }])
    await store.close()
  })
})
