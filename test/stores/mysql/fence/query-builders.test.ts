// The fence in transactions of query builders, as the docs show it. Guarantee G7.
import { sql as drizzleSql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/mysql2'
import knexFactory from 'knex'
import { CompiledQuery, Kysely, MysqlDialect } from 'kysely'
import type { RowDataPacket } from 'mysql2/promise'
import { beforeAll, describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { mysqlFence } from '../../../../src/stores/mysql/index.js'
import { MysqlFixture, makeGrant, uniqueName } from '../harness.js'

const bench = MysqlFixture.forSuite()
const fence = mysqlFence()

beforeAll(async () => {
  await fence.install(bench.createPool())
  await bench.createPool().query('CREATE TABLE reports (id VARCHAR(64) PRIMARY KEY, body TEXT)')
})

/**
 * Writes under a grant, in a transaction of the builder: the body first, so that a refusal has something to roll back.
 */
type Write = (grant: Grant, id: string, body: string) => Promise<unknown>

const builders: Record<string, () => { write: Write; end(): Promise<unknown> }> = {
  drizzle() {
    const db = drizzle(bench.createPool())
    return {
      write: (grant, id, body) =>
        db.transaction(async (tx) => {
          await tx.execute(
            drizzleSql`insert into reports values (${id}, ${body}) on duplicate key update body = values(body)`,
          )
          const { raise, read } = fence.statements(grant)
          const query = ({ sql, params }: typeof raise) => {
            const parts = sql.split('?').map((part) => drizzleSql.raw(part))
            return drizzleSql.join(
              parts.flatMap((part, i) => (i === 0 ? [part] : [drizzleSql`${params[i - 1]}`, part])),
            )
          }
          await tx.execute(query(raise))
          const [rows] = await tx.execute(query(read))
          fence.verify(rows as unknown as unknown[])
        }),
      async end() {},
    }
  },

  kysely() {
    // Kysely takes the pool that answers through callbacks: the one within.
    const db = new Kysely<{ reports: { id: string; body: string } }>({
      dialect: new MysqlDialect({ pool: bench.createPool().pool }),
    })
    return {
      write: (grant, id, body) =>
        db.transaction().execute(async (tx) => {
          await tx.insertInto('reports').values({ id, body }).onDuplicateKeyUpdate({ body }).execute()
          const { raise, read } = fence.statements(grant)
          await tx.executeQuery(CompiledQuery.raw(raise.sql, [...raise.params]))
          fence.verify((await tx.executeQuery(CompiledQuery.raw(read.sql, [...read.params]))).rows)
        }),
      async end() {},
    }
  },

  knex() {
    const db = knexFactory({
      client: 'mysql2',
      connection: { host: '127.0.0.1', port: bench.server.port, user: 'root', database: 'test' },
    })
    return {
      write: (grant, id, body) =>
        db.transaction(async (tx) => {
          await tx('reports').insert({ id, body }).onConflict('id').merge()
          const { raise, read } = fence.statements(grant)
          await tx.raw(raise.sql, [...raise.params] as never)
          const [rows] = await tx.raw(read.sql, [...read.params] as never)
          fence.verify(rows)
        }),
      end: () => db.destroy(),
    }
  },
}

describe.each(Object.keys(builders))('%s', (name) => {
  it('the fence admits the newest holder, and a stale write is rolled back', async () => {
    const { write, end } = (builders[name] as () => { write: Write; end(): Promise<unknown> })()
    const id = uniqueName()
    const body = async () => {
      const [[row]] = await bench.sharedPool.query<RowDataPacket[]>('SELECT body FROM reports WHERE id = ?', [id])
      return row?.body
    }
    await write(makeGrant(id, 'first', 9), id, 'nine')
    await write(makeGrant(id, 'second', 10), id, 'ten')
    await expect(write(makeGrant(id, 'first', 9), id, 'late')).rejects.toBeInstanceOf(StaleTokenError)
    await expect(write(makeGrant(id, 'other', 10), id, 'other')).rejects.toBeInstanceOf(StaleTokenError)
    expect(await body()).toBe('ten')
    await write(makeGrant(id, 'second', 10), id, 'ten again')
    expect(await body()).toBe('ten again')
    await end()
  })
})
