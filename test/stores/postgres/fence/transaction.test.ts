// `fence.transaction` on a Pool of pg and on the `sql` of postgres.js: the tests that all SQL clients share, the idle
// limit, savepoints, and invalid arguments.
import { EventEmitter, once } from 'node:events'
import type pg from 'pg'
import postgres from 'postgres'
import { beforeAll, describe, expect, expectTypeOf, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { type PostgresTransaction, postgresFence } from '../../../../src/stores/postgres/index.js'
import { defineFenceTransactionTests, type FenceTransactionTarget } from '../../../fence/transaction-cases.js'
import { makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()

beforeAll(async () => {
  await fixture.server.sql('create table register (name text, value text)')
})

const commonTarget = {
  valueOf: async (name: string) =>
    (await fixture.server.sql('select value from register where name = $1', [name]))[0]?.value as string | undefined,
  ending: 'select 1 / 0',
  keepsPlace: true,
  shortIdleLimit: 'set local idle_in_transaction_session_timeout = 100',
  lockWaits: async () => (await fixture.server.sql('select from pg_locks where not granted')).length,
}

describe.each(['read committed', 'repeatable read'])('with pg, at %s', (isolation) => {
  const fence = postgresFence({ schema: 'fence_of_pg' })
  let target: FenceTransactionTarget

  beforeAll(() => {
    const pool = fixture.createPool({ options: `-c default_transaction_isolation=${isolation.replace(' ', '\\ ')}` })
    target = {
      ...commonTarget,
      commitsTokenFirst: isolation !== 'read committed',
      transaction: (grant, work) =>
        fence.transaction(pool, grant, work && ((tx) => work((sql) => tx.query(sql)))) as Promise<never>,
    }
  })

  defineFenceTransactionTests(() => target)

  it('a fenced transaction has an idle limit of 30 s, which does not stay on its connection', async () => {
    const pool = fixture.createPool({ max: 1 })
    const showIdleLimit = 'show idle_in_transaction_session_timeout'
    const key = uniqueName()

    // A new key, a repeated token, and a new token.
    for (const token of [1, 1, 2]) {
      const inTransaction = await fence.transaction(pool, makeGrant(key, 'a', token), (tx) => tx.query(showIdleLimit))
      expect(inTransaction.rows).toEqual([{ idle_in_transaction_session_timeout: '30s' }])
    }

    expect((await pool.query(showIdleLimit)).rows).toEqual([{ idle_in_transaction_session_timeout: '0' }])
  })
})

describe('with postgres.js', () => {
  const fence = postgresFence({ schema: 'fence_of_postgres_js' })
  let target: FenceTransactionTarget
  let sql: postgres.Sql

  beforeAll(() => {
    const events = new EventEmitter()
    sql = postgres(fixture.server.url, { max: 10, onnotice: () => {}, onclose: () => events.emit('close') })
    fixture.closeAfterSuite({ close: () => sql.end({ timeout: 1 }) })
    target = {
      ...commonTarget,
      waitForNextClose: () => once(events, 'close'),
      transaction: (grant, work) =>
        fence.transaction(sql, grant, work && ((tx) => work(async (text) => tx.unsafe(text)))) as Promise<never>,
    }
  })

  defineFenceTransactionTests(() => target)

  it('a fenced transaction has an idle limit of 30 s', async () => {
    const rows = await target.transaction(makeGrant(uniqueName(), 'a'), (query) =>
      query('show idle_in_transaction_session_timeout'),
    )

    expect(rows).toEqual([{ idle_in_transaction_session_timeout: '30s' }])
  })

  type Tx = postgres.TransactionSql
  const insert = (tx: Tx, name: string) => tx`insert into register values (${name}, 'written') returning name`

  // While the old holder is frozen, the server closes its connection, and the pool reconnects for the next holder.
  // Without the fence's guard, postgres.js would then send the old holder's insert on the new connection.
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
  ])('a holder that freezes %s cannot write after the next holder is admitted', async (_, freezeThenInsert) => {
    const key = uniqueName()

    const frozenTransaction = fence.transaction(sql, makeGrant(key, 'a', 1), (tx) =>
      freezeThenInsert(tx, key, async () => {
        await Promise.all([target.waitForNextClose?.(), tx.unsafe(target.shortIdleLimit)])
        // More transactions than the pool has connections make it replace the closed one.
        await Promise.all(Array.from({ length: 12 }, () => target.transaction(makeGrant(key, 'b', 2))))
      }),
    )

    await expect(frozenTransaction).rejects.toThrow()
    expect(await target.valueOf(key)).toBe(undefined)
  })

  it('a savepoint returns its value, and rolls back only its own writes', async () => {
    const kept = uniqueName()
    const rolledBack = uniqueName()

    await fence.transaction(sql, makeGrant(kept, 'a'), async (tx) => {
      expect(await tx.savepoint((inner) => [insert(inner, kept)])).toEqual([[{ name: kept }]])

      const failingSavepoint = tx.savepoint('a', (inner) => [insert(inner, rolledBack), inner`select 1 / 0`])
      await expect(failingSavepoint).rejects.toThrow('division by zero')

      // `savepoint` also works as a template tag, although its types do not say so.
      expect(await (tx.savepoint as unknown as Tx)`select ${kept} as name`).toEqual([{ name: kept }])
    })

    expect(await target.valueOf(kept)).toBe('written')
    expect(await target.valueOf(rolledBack)).toBe(undefined)
  })

  it('if the function returns an array of statements, the transaction runs them, as sql.begin does', async () => {
    const names = [uniqueName(), uniqueName()]

    await fence.transaction(sql, makeGrant(uniqueName(), 'a'), (tx) => names.map((name) => insert(tx, name)))

    expect(await Promise.all(names.map(target.valueOf))).toEqual(['written', 'written'])
  })
})

it('admit takes a list of grants, and admit and whileHeld reject a grant with a limit', async () => {
  const fence = postgresFence()
  const pool = fixture.createPool()
  const first = makeGrant(uniqueName(), 'a', 2)
  const second = makeGrant(uniqueName(), 'b', 2)

  await fence.transaction(pool, makeGrant(uniqueName(), 'c'), async (tx) => {
    await fence.admit(tx, [second, first])
    for (const grant of [first, second]) {
      await expect(fence.admit(tx, { ...grant, token: 1 })).rejects.toThrow(StaleTokenError)
    }
    await expect(fence.admit(tx, [first, second], { resource: 'one' })).rejects.toThrow(/single grant/)

    const grantWithLimit = { ...first, limit: 2 }
    await expect(fence.admit(tx, grantWithLimit)).rejects.toThrow(/grant.limit/)
    await expect(fence.whileHeld(tx, grantWithLimit)).rejects.toThrow(/grant.limit/)
  })
})

it('fence.transaction rejects a single connection in place of a pool', async () => {
  const call = postgresFence().transaction((await fixture.connect()) as never, makeGrant(uniqueName(), 'a'))

  await expect(call).rejects.toThrow(/must be a pool/i)
})

it("the function's tx has the client library's own transaction type", () => {
  const fence = postgresFence()

  const withPg = (pool: pg.Pool) => fence.transaction(pool, makeGrant('k', 'a'), (tx) => tx)
  expectTypeOf<Awaited<ReturnType<typeof withPg>>>().toEqualTypeOf<pg.PoolClient>()

  const withPostgresJs = (sql: postgres.Sql) => fence.transaction(sql, makeGrant('k', 'a'), (tx) => tx)
  expectTypeOf<Awaited<ReturnType<typeof withPostgresJs>>>().toExtend<PostgresTransaction>()
  expectTypeOf<Awaited<ReturnType<typeof withPostgresJs>>>().toHaveProperty('savepoint')
})

it('admit rejects a tx whose query result has no rows property, and names the supported clients', async () => {
  const tx = { query: async () => ({}) }

  await expect(postgresFence().admit(tx as never, makeGrant(uniqueName(), 'a'))).rejects.toThrow(
    /^tx must be a client of pg/,
  )
})
