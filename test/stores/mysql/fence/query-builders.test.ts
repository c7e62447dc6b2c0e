// Runs `fence.statements` and `fence.verify` in the transactions of query builders, as the docs show it. The fence must
// reject stale tokens (guarantee G7).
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

const fixture = MysqlFixture.forSuite()
const fence = mysqlFence()

beforeAll(async () => {
  await fence.install(fixture.createPool())
  await fixture.createPool().query('CREATE TABLE reports (id VARCHAR(64) PRIMARY KEY, body TEXT)')
})

/** Writes a report in a transaction. The fence is checked last, so that a rejection has something to roll back. */
type Write = (grant: Grant, id: string, body: string) => Promise<unknown>
type OpenBuilder = () => { write: Write; end(): Promise<unknown> }

const builders: Record<string, OpenBuilder> = {
  drizzle() {
    const db = drizzle(fixture.createPool())
    return {
      write: (grant, id, body) =>
        db.transaction(async (tx) => {
          await tx.execute(
            drizzleSql`insert into reports values (${id}, ${body}) on duplicate key update body = values(body)`,
          )

          const { raise, read } = fence.statements(grant)
          const toDrizzleSql = ({ sql, params }: typeof raise) => {
            const parts = sql.split('?').map((part) => drizzleSql.raw(part))
            return drizzleSql.join(
              parts.flatMap((part, i) => (i === 0 ? [part] : [drizzleSql`${params[i - 1]}`, part])),
            )
          }
          await tx.execute(toDrizzleSql(raise))
          const [rows] = await tx.execute(toDrizzleSql(read))
          fence.verify(rows as unknown as unknown[])
        }),
      async end() {},
    }
  },

  kysely() {
    // Kysely needs the callback pool, which the promise pool wraps.
    const db = new Kysely<{ reports: { id: string; body: string } }>({
      dialect: new MysqlDialect({ pool: fixture.createPool().pool }),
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
      connection: { host: '127.0.0.1', port: fixture.server.port, user: 'root', database: 'test' },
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
  it('the newest holder can write, and a write with a lower token or another claim is rolled back', async () => {
    const { write, end } = (builders[name] as OpenBuilder)()
    const id = uniqueName()
    const readBody = async () => {
      const [[row]] = await fixture.sharedPool.query<RowDataPacket[]>('SELECT body FROM reports WHERE id = ?', [id])
      return row?.body
    }

    await write(makeGrant(id, 'first', 9), id, 'nine')
    await write(makeGrant(id, 'second', 10), id, 'ten')

    await expect(write(makeGrant(id, 'first', 9), id, 'late')).rejects.toBeInstanceOf(StaleTokenError)
    await expect(write(makeGrant(id, 'other', 10), id, 'other')).rejects.toBeInstanceOf(StaleTokenError)
    expect(await readBody()).toBe('ten')

    await write(makeGrant(id, 'second', 10), id, 'ten again')
    expect(await readBody()).toBe('ten again')

    await end()
  })
})
