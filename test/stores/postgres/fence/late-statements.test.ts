// What drivers and ORMs do on Postgres with a statement whose fenced transaction was rolled back.
import { drizzle } from 'drizzle-orm/node-postgres'
import knex from 'knex'
import pg from 'pg'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { beforeAll, expect, it } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { createClientExecutor } from '../../../../src/stores/postgres/driver/application-transaction.js'
import {
  type PostgresClient,
  postgresFence,
  postgresJournal,
  postgresRecords,
  postgresStore,
} from '../../../../src/stores/postgres/index.js'
import { BRANCH_FAILURE, spyOnWarnings } from '../../shared/sql/callback-cases.js'
import {
  defineLateStatementTests,
  type FencedRunner,
  type LateStatementSubject,
} from '../../shared/sql/late-statements.js'
import { insertNoteSql, makeUniqueGrant } from '../../shared/sql/lock-waits.js'
import { loadCounters } from '../../shared/sql/opened-orm.js'
import { defineOrmTests } from '../../shared/sql/orm-cases.js'
import { definePrismaGuardTests } from '../../shared/sql/prisma-guard-cases.js'
import { clientKinds } from '../clients.js'
import { makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()
const fence = postgresFence()
const place = () => ({ engine: 'postgres', url: bench.server.url }) as const

beforeAll(async () => {
  await bench.server.sql('create table notes (id text primary key)')
  await fence.install(bench.createPool())
})

/** Both ways to fence a transaction of postgres.js. */
function onPostgresJs(way: 'transaction' | 'admit') {
  const open = (connect: typeof postgres) => (): FencedRunner => {
    const sql = connect(bench.server.url, { onnotice() {} })
    return {
      runFenced(grant, work) {
        const use = (tx: postgres.TransactionSql) => work((id) => tx.unsafe(insertNoteSql(id)), tx)
        if (way === 'transaction') return fence.transaction(sql, grant, use)
        return sql.begin((tx) => fence.admit(tx, grant).then(() => use(tx)))
      },
      close: () => sql.end(),
    }
  }
  return {
    [`fence.${way} on postgres.js 3`]: open(postgres),
    [`fence.${way} on postgres.js 4`]: open(postgres4 as never),
  }
}

/** Runs the work as the journal's first `save` or `delete`. For `save`, it rejects with the cause of `save-failed`. */
const inJournal =
  (call: 'save' | 'delete', client: PostgresClient): FencedRunner['runFenced'] =>
  async (_, work) => {
    let calls = 0
    async function write(tx: unknown) {
      if (calls++ > 0) return
      await createClientExecutor(tx).query('set local lock_timeout = 0')
      return work((id) => createClientExecutor(tx).query(insertNoteSql(id)), tx)
    }
    const failures: unknown[] = []
    const cache = createCache({ onEvent: (event) => event.type === 'save-failed' && failures.push(event.cause) })
    const writeBehind = postgresJournal<number, number>(client, { save: write, delete: write, saveTimeoutMs: 600_000 })
    const values = cache.namespace(uniqueName(), { load: (_: number) => 0, writeBehind })
    await (call === 'save' ? values.set(1, 1) : values.delete(1)).finally(() => cache.close())
    if (failures.length > 0) throw failures[0]
  }

const journal: LateStatementSubject['journal'] = {}
for (const call of ['save', 'delete'] as const) {
  for (const { name, open } of clientKinds) {
    journal[`the journal's ${call} on ${name === 'postgres.js' ? 'postgres.js 3' : name}`] = () => {
      const { client, close } = open(bench.server.url)
      return { runFenced: inJournal(call, client), close }
    }
  }
}

const subject: LateStatementSubject = {
  ormOptions: place,
  fence,
  pool: () => bench.createPool(),
  connect: () => bench.connect(),
  postgresJs: { transaction: onPostgresJs('transaction'), admit: onPostgresJs('admit') },
  journal,
  queryRows: (sql) => bench.server.sql(sql),
}

defineLateStatementTests('postgres', subject)
definePrismaGuardTests('postgres', subject)

defineOrmTests(['Prisma 7'], {
  ormOptions: place,
  createFence: (table) => postgresFence({ table }),
  createRecords: (table) => bench.closeAfterSuite(postgresRecords(bench.createPool(), { table })),
  createStore: postgresStore,
  leases: () => bench.createStore(),
  hasNote: async (id) => (await bench.server.sql('select from notes where id = $1', [id])).length > 0,
})

it("a late statement with a predicate leaves the next holder's row unchanged", async () => {
  await bench.server.sql('create table prices (author text, fence bigint); insert into prices values (null, null)')
  const write = (tx: pg.PoolClient, author: string, token: number) => {
    const { set, where } = fence.predicate(makeGrant('prices', author, token))
    return tx.query(`update prices set author = $1, ${set} where ${where}`, [author])
  }
  const [old, next] = [await bench.connect(), await bench.connect()]
  await old.query('begin')
  await fence.admit(old, makeGrant('prices', 'old', 1))
  await old.query('rollback')
  await write(next, 'next', 2)
  await write(old, 'old', 1)
  expect(await bench.server.sql('select author from prices')).toEqual([{ author: 'next' }])
})

it("MikroORM's transaction returns an entity that the request loaded before it, unless it has `clear`", async () => {
  await bench.server.sql('create table counters (id int primary key, n int); insert into counters values (1, 0)')
  const { readAgain } = await loadCounters()
  const increment = () => bench.server.sql('update counters set n = n + 1')
  expect(await readAgain(bench.server.url, increment, {})).toBe(0)
  expect(await readAgain(bench.server.url, increment, { clear: true })).toBe(2)
})

it.each<[string, (tx: pg.PoolClient, fail: (error: unknown) => void) => unknown]>([
  ['Knex', (tx, fail) => knex({ client: 'pg' }).raw('select 1').connection(tx).catch(fail)],
  ['a callback after values', (tx, fail) => tx.query('select $1', [1], fail)],
  ['a callback in the config', (tx, callback) => tx.query({ text: 'select 1', callback } as pg.QueryConfig)],
  ['a submittable, such as a cursor', (tx, fail) => tx.query(new pg.Query('select 1')).on('error', fail)],
])('with pg, a late statement through %s gets the error, and leaves no unhandled rejection', async (_, send) => {
  const tx = await fence.transaction(bench.createPool(), makeUniqueGrant(), (tx) => tx)
  await expect(new Promise((_, reject) => send(tx, reject))).rejects.toThrow('the fenced transaction has ended')
})

it("with pg, a function that goes on after Drizzle's own transaction is warned of, and stores all its writes", async () => {
  const [ids, warn] = [[uniqueName(), uniqueName()], spyOnWarnings()]
  await fence.transaction(bench.createPool(), makeUniqueGrant(), async (tx) => {
    for (const id of ids) await drizzle(tx).transaction((inner) => inner.execute(insertNoteSql(id)))
  })
  expect(await bench.server.sql('select from notes where id = any($1)', [ids])).toHaveLength(2)
  expect(warn.mock.lastCall?.[1].nextStep).toContain('savepoint')
})

it('with pg, savepoints, other notices, a failed commit and a commit outside the fence cause no warning', async () => {
  const [pool, warn] = [bench.createPool({ max: 1 }), spyOnWarnings()]
  const run = (sql: string) => fence.transaction(pool, makeUniqueGrant(), (tx) => tx.query(sql))
  await run('create table deferred (id int unique deferrable initially deferred)')
  await expect(run('insert into deferred values (1), (1)')).rejects.toThrow('duplicate key')
  await run('savepoint a; rollback to savepoint a; drop table if exists absent')
  await pool.query('commit')
  expect(warn).not.toHaveBeenCalled()
})

it('with pg, a failed fence.transaction keeps its connection', async () => {
  const pool = bench.createPool({ max: 1 })
  await expect(fence.transaction(pool, makeUniqueGrant(), () => Promise.reject(BRANCH_FAILURE))).rejects.toBe(
    BRANCH_FAILURE,
  )
  expect(pool.totalCount).toBe(1)
})

it.each(clientKinds)(
  'with $name, an ordinary promise in a returned array does not delay the commit',
  async ({ open }) => {
    const { client } = bench.closeAfterSuite(open(bench.server.url))
    const work = async () => [new Promise(() => {})]
    expect(await fence.transaction(client, makeUniqueGrant(), work)).toHaveLength(1)
    await inJournal('delete', client)(makeUniqueGrant(), work)
  },
)

it("with pg, the journal's locks are free once a delete has rejected, although a statement was still running", async () => {
  const observer = await bench.connect()
  let pid: unknown
  const deleting = inJournal('delete', bench.createPool())(makeUniqueGrant(), async (_, tx) => {
    const { query } = createClientExecutor(tx)
    pid = (await query('select pg_backend_pid()')).rows[0]?.[0]
    await Promise.all([query('select pg_sleep(0.3)'), Promise.reject(BRANCH_FAILURE)])
  })
  await expect(deleting).rejects.toBe(BRANCH_FAILURE)
  const { rows } = await observer.query("select from pg_locks where locktype = 'advisory' and pid = $1", [pid])
  expect(rows).toEqual([])
})
