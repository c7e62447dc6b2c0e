// `fence.statement` and `fence.verify` in the transactions of Drizzle, Kysely and Knex. Guarantee G7.
import { sql as drizzleSql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import knexFactory from 'knex'
import { CompiledQuery, Kysely, PostgresDialect } from 'kysely'
import { beforeAll, describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import { makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()

beforeAll(async () => {
  await fence.install(fixture.createPool())
  await fixture.server.sql('create table reports (id text primary key, body text)')
})

interface ReportWriter {
  /** Writes the report before it checks the grant, so that a rejected check has something to roll back. */
  write(grant: Grant, id: string, body: string): Promise<unknown>
  close(): Promise<unknown>
}

const QUERY_BUILDERS: Record<string, () => ReportWriter> = {
  drizzle() {
    const db = drizzle(fixture.createPool())
    return {
      write: (grant, id, body) =>
        db.transaction(async (tx) => {
          await tx.execute(
            drizzleSql`insert into reports values (${id}, ${body}) on conflict (id) do update set body = excluded.body`,
          )

          const { sql, params } = fence.statement(grant)
          // Drizzle numbers its parameters itself, so the SQL is split at its placeholders and joined with the values.
          const parts = sql.split(/\$\d/).map((part) => drizzleSql.raw(part))
          const query = drizzleSql.join(
            parts.flatMap((part, i) => (i === 0 ? [part] : [drizzleSql`${params[i - 1]}`, part])),
          )
          fence.verify((await tx.execute(query)).rows)
        }),
      async close() {},
    }
  },

  kysely() {
    const db = new Kysely<{ reports: { id: string; body: string } }>({
      dialect: new PostgresDialect({ pool: fixture.createPool() }),
    })
    return {
      write: (grant, id, body) =>
        db.transaction().execute(async (tx) => {
          await tx
            .insertInto('reports')
            .values({ id, body })
            .onConflict((conflict) => conflict.column('id').doUpdateSet({ body }))
            .execute()

          const { sql, params } = fence.statement(grant)
          fence.verify((await tx.executeQuery(CompiledQuery.raw(sql, [...params]))).rows)
        }),
      async close() {},
    }
  },

  knex() {
    const db = knexFactory({ client: 'pg', connection: fixture.server.url })
    return {
      write: (grant, id, body) =>
        db.transaction(async (tx) => {
          await tx('reports').insert({ id, body }).onConflict('id').merge()

          const { sql, params } = fence.statement(grant)
          fence.verify((await tx.raw(sql.replaceAll(/\$\d/g, '?'), params)).rows)
        }),
      close: () => db.destroy(),
    }
  },
}

describe.each(Object.entries(QUERY_BUILDERS))('%s', (_, openWriter) => {
  it('the fence admits the newest holder, and a stale write is rolled back', async () => {
    const { write, close } = openWriter()
    const id = uniqueName()
    const readBody = async () => (await fixture.server.sql('select body from reports where id = $1', [id]))[0]?.body

    await write(makeGrant(id, 'first', 9), id, 'nine')
    await write(makeGrant(id, 'second', 10), id, 'ten')

    // A lower token is stale, and so is the highest token with another claim.
    await expect(write(makeGrant(id, 'first', 9), id, 'late')).rejects.toBeInstanceOf(StaleTokenError)
    await expect(write(makeGrant(id, 'other', 10), id, 'other')).rejects.toBeInstanceOf(StaleTokenError)
    expect(await readBody()).toBe('ten')

    await write(makeGrant(id, 'second', 10), id, 'ten again')
    expect(await readBody()).toBe('ten again')
    await close()
  })
})
