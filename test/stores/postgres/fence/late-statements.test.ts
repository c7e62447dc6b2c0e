// What drivers and ORMs do on Postgres with a statement whose fenced transaction was rolled back.
import type pg from 'pg'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { beforeAll, expect, it } from 'vitest'
import { postgresFence, postgresRecords, postgresStore } from '../../../../src/stores/postgres/index.js'
import { type Entrance, lateStatementCases, type Subject } from '../../shared/sql/late-statements.js'
import { insert } from '../../shared/sql/lock-waits.js'
import { loadCounters } from '../../shared/sql/opened-orm.js'
import { ormCases } from '../../shared/sql/orm-cases.js'
import { prismaGuardCases } from '../../shared/sql/prisma-guard-cases.js'
import { Bench, grantOf } from '../harness.js'

const bench = Bench.here()
const fence = postgresFence()
const place = () => ({ engine: 'postgres', url: bench.server.url }) as const

beforeAll(async () => {
  await bench.server.sql('create table notes (id text primary key)')
  await fence.install(bench.pool())
})

/** Both ways to fence a transaction of postgres.js. */
function onPostgresJs(way: 'transaction' | 'admit') {
  const open = (connect: typeof postgres) => (): Entrance => {
    const sql = connect(bench.server.url)
    return {
      fenced(grant, work) {
        const use = (tx: postgres.TransactionSql) => work((id) => tx.unsafe(insert(id)), tx)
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

const subject: Subject = {
  place,
  fence,
  pool: () => bench.pool(),
  connect: () => bench.session(),
  postgresJs: { transaction: onPostgresJs('transaction'), admit: onPostgresJs('admit') },
  rowsOf: (sql) => bench.server.sql(sql),
}

lateStatementCases('postgres', subject)
prismaGuardCases('postgres', subject)

ormCases(['Prisma 7'], {
  place,
  fence: (table) => postgresFence({ table }),
  records: (table) => bench.closing(postgresRecords(bench.pool(), { table })),
  store: postgresStore,
  leases: () => bench.store(),
  has: async (id) => (await bench.server.sql('select from notes where id = $1', [id])).length > 0,
})

it("a late statement with a predicate leaves the next holder's row unchanged", async () => {
  await bench.server.sql('create table prices (author text, fence bigint); insert into prices values (null, null)')
  const write = (tx: pg.PoolClient, author: string, token: number) => {
    const { set, where } = fence.predicate(grantOf('prices', author, token))
    return tx.query(`update prices set author = $1, ${set} where ${where}`, [author])
  }
  const [old, next] = [await bench.session(), await bench.session()]
  await old.query('begin')
  await fence.admit(old, grantOf('prices', 'old', 1))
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
