// `fence.transaction` on a Pool of pg and on the `sql` of postgres.js.
import { EventEmitter, once } from 'node:events'
import type pg from 'pg'
import postgres from 'postgres'
import { beforeAll, describe, expect, expectTypeOf, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { type PostgresTransaction, postgresFence } from '../../../../src/stores/postgres/index.js'
import { defineFenceTransactionTests, type FenceTransactionTarget } from '../../../fence/transaction-cases.js'
import { makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()

beforeAll(async () => {
  await bench.server.sql('create table register (name text, value text)')
})

const shared = {
  valueOf: async (name: string) =>
    (await bench.server.sql('select value from register where name = $1', [name]))[0]?.value as string | undefined,
  ending: 'select 1 / 0',
  keepsPlace: true,
  shortIdleLimit: 'set local idle_in_transaction_session_timeout = 100',
  lockWaits: async () => (await bench.server.sql('select from pg_locks where not granted')).length,
}

describe.each(['read committed', 'repeatable read'])('with pg, at %s', (isolation) => {
  const fence = postgresFence({ schema: 'fence_of_pg' })
  let way: FenceTransactionTarget
  beforeAll(() => {
    const pool = bench.createPool({ options: `-c default_transaction_isolation=${isolation.replace(' ', '\\ ')}` })
    way = {
      ...shared,
      commitsTokenFirst: isolation !== 'read committed',
      transaction: (grant, work) =>
        fence.transaction(pool, grant, work && ((tx) => work((sql) => tx.query(sql)))) as Promise<never>,
    }
  })
  defineFenceTransactionTests(() => way)

  it('the server would end it after 30 s without a statement, and the setting ends with it', async () => {
    const pool = bench.createPool({ max: 1 })
    const setting = 'show idle_in_transaction_session_timeout'
    const key = uniqueName()
    // A new key, a repeated token, and a new token.
    for (const token of [1, 1, 2]) {
      const within = await fence.transaction(pool, makeGrant(key, 'a', token), (tx) => tx.query(setting))
      expect(within.rows).toEqual([{ idle_in_transaction_session_timeout: '30s' }])
    }
    expect((await pool.query(setting)).rows).toEqual([{ idle_in_transaction_session_timeout: '0' }])
  })
})

describe('with postgres.js', () => {
  const fence = postgresFence({ schema: 'fence_of_postgres_js' })
  let way: FenceTransactionTarget
  let sql: postgres.Sql
  beforeAll(() => {
    const events = new EventEmitter()
    sql = postgres(bench.server.url, { max: 10, onnotice: () => {}, onclose: () => events.emit('close') })
    bench.closeAfterSuite({ close: () => sql.end({ timeout: 1 }) })
    way = {
      ...shared,
      waitForNextClose: () => once(events, 'close'),
      transaction: (grant, work) =>
        fence.transaction(sql, grant, work && ((tx) => work(async (text) => tx.unsafe(text)))) as Promise<never>,
    }
  })
  defineFenceTransactionTests(() => way)

  it('the server would end it after 30 s without a statement', async () => {
    const setting = await way.transaction(makeGrant(uniqueName(), 'a'), (query) =>
      query('show idle_in_transaction_session_timeout'),
    )
    expect(setting).toEqual([{ idle_in_transaction_session_timeout: '30s' }])
  })

  type Tx = postgres.TransactionSql
  const insert = (tx: Tx, name: string) => tx`insert into register values (${name}, 'written') returning name`

  it.each<[string, (tx: Tx, key: string, freeze: () => Promise<void>) => Promise<unknown>]>([
    ['in a savepoint', (tx, key, freeze) => tx.savepoint((inner) => freeze().then(() => insert(inner, key)))],
    [
      'in a nested, named savepoint',
      (tx, key, freeze) =>
        tx.savepoint((outer) => outer.savepoint('a', (inner) => freeze().then(() => insert(inner, key)))),
    ],
    [
      'between building a statement and awaiting it',
      (tx, key, freeze) => {
        const statement = insert(tx, key)
        return freeze().then(() => statement)
      },
    ],
  ])('a holder that is frozen %s cannot write after the next one', async (_, work) => {
    const key = uniqueName()
    const frozen = fence.transaction(sql, makeGrant(key, 'a', 1), (tx) =>
      work(tx, key, async () => {
        await Promise.all([way.waitForNextClose?.(), tx.unsafe(way.shortIdleLimit)])
        // Makes the pool replace the closed connection.
        await Promise.all(Array.from({ length: 12 }, () => way.transaction(makeGrant(key, 'b', 2))))
      }),
    )
    await expect(frozen).rejects.toThrow()
    expect(await way.valueOf(key)).toBe(undefined)
  })

  it('a savepoint returns its value, and rolls back only its own writes', async () => {
    const [kept, undone] = [uniqueName(), uniqueName()]
    await fence.transaction(sql, makeGrant(kept, 'a'), async (tx) => {
      expect(await tx.savepoint((inner) => [insert(inner, kept)])).toEqual([[{ name: kept }]])
      const failed = tx.savepoint('a', (inner) => [insert(inner, undone), inner`select 1 / 0`])
      await expect(failed).rejects.toThrow('division by zero')
      expect(await (tx.savepoint as unknown as Tx)`select ${kept} as name`).toEqual([{ name: kept }])
    })
    expect([await way.valueOf(kept), await way.valueOf(undone)]).toEqual(['written', undefined])
  })

  it('runs the statements of a returned array, as sql.begin does', async () => {
    const names = [uniqueName(), uniqueName()]
    await fence.transaction(sql, makeGrant(uniqueName(), 'a'), (tx) => names.map((name) => insert(tx, name)))
    expect(await Promise.all(names.map(way.valueOf))).toEqual(['written', 'written'])
  })
})

it('admit takes a list of grants, and admit and whileHeld refuse a grant with a limit', async () => {
  const [fence, pool] = [postgresFence(), bench.createPool()]
  const [a, b] = [makeGrant(uniqueName(), 'a', 2), makeGrant(uniqueName(), 'b', 2)]
  await fence.transaction(pool, makeGrant(uniqueName(), 'c'), async (tx) => {
    await fence.admit(tx, [b, a])
    for (const grant of [a, b]) await expect(fence.admit(tx, { ...grant, token: 1 })).rejects.toThrow(StaleTokenError)
    await expect(fence.admit(tx, [a, b], { resource: 'one' })).rejects.toThrow(/single grant/)
    const limited = { ...a, limit: 2 }
    await expect(fence.admit(tx, limited)).rejects.toThrow(/grant.limit/)
    await expect(fence.whileHeld(tx, limited)).rejects.toThrow(/grant.limit/)
  })
})

it('transaction refuses a single connection', async () => {
  const refused = postgresFence().transaction((await bench.connect()) as never, makeGrant(uniqueName(), 'a'))
  await expect(refused).rejects.toThrow(/must be a pool/i)
})

it('the function receives the transaction of the library, with its types', () => {
  const fence = postgresFence()
  const withPg = (pool: pg.Pool) => fence.transaction(pool, makeGrant('k', 'a'), (tx) => tx)
  expectTypeOf<Awaited<ReturnType<typeof withPg>>>().toEqualTypeOf<pg.PoolClient>()
  const withPostgresJs = (sql: postgres.Sql) => fence.transaction(sql, makeGrant('k', 'a'), (tx) => tx)
  expectTypeOf<Awaited<ReturnType<typeof withPostgresJs>>>().toExtend<PostgresTransaction>()
  expectTypeOf<Awaited<ReturnType<typeof withPostgresJs>>>().toHaveProperty('savepoint')
})

it('a tx whose query returns no list of rows is refused, with the supported clients', async () => {
  const tx = { query: async () => ({}) }
  await expect(postgresFence().admit(tx as never, makeGrant(uniqueName(), 'a'))).rejects.toThrow(
    /^tx must be a client of pg/,
  )
})
