// `fence.prune` on Postgres.
import postgres from 'postgres'
import { expect, it, onTestFinished } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import {
  definePruneTests,
  grantWithToken,
  interceptMethod,
  OLD_TOKEN,
  OLDER_THAN_A_WEEK,
  RECENT_TOKEN,
} from '../../../fence/prune-cases.js'
import { waitUntil } from '../../../servers/waiting.js'
import { PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()

definePruneTests(() => {
  const [table, pool] = [uniqueName('fence'), bench.createPool()]
  const fence = postgresFence({ table })
  return {
    write: (grant) => fence.transaction(pool, grant),
    seed: (resources, token) =>
      pool.query(`insert into ${table} select unnest($1::text[]), $2, 'a'`, [resources, token]),
    prune: (options, before) =>
      fence.prune(
        interceptMethod(pool, 'query', (sql) => String(sql).includes('delete') && before?.()),
        options,
      ),
    stored: async () => (await pool.query(`select resource from ${table}`)).rows.map(({ resource }) => resource),
  }
})

async function withOldRows() {
  const [table, pool] = [uniqueName('fence'), bench.createPool()]
  const fence = postgresFence({ table })
  await fence.transaction(pool, [grantWithToken('a', OLD_TOKEN), grantWithToken('b', OLD_TOKEN)])
  return { table, pool, fence }
}

it.each([OLD_TOKEN, RECENT_TOKEN])(
  'prune through postgres.js skips the row of an open transaction (%#)',
  async (token) => {
    const { pool, fence } = await withOldRows()
    const sql = postgres(bench.server.url)
    onTestFinished(() => sql.end())
    expect(await fence.transaction(pool, grantWithToken('a', token), () => fence.prune(sql, OLDER_THAN_A_WEEK))).toBe(1)
    await expect(fence.transaction(pool, grantWithToken('a', token - 1))).rejects.toThrow(StaleTokenError)
  },
)

it.each(['read committed', 'serializable'])(
  'at %s, prune keeps a row that is raised after its snapshot',
  async (level) => {
    const { table, pool, fence } = await withOldRows()
    const [pausing, pruner] = [await bench.connect(), await bench.connect()]
    await pool.query(`create or replace function pause() returns trigger language plpgsql
      as 'begin perform pg_advisory_xact_lock(1); return null; end';
    create trigger pause before delete on ${table} execute function pause()`)
    await pausing.query('select pg_advisory_lock(1)')
    await pruner.query(`set default_transaction_isolation = '${level}'`)
    const pruning = fence.prune(pruner, OLDER_THAN_A_WEEK)
    await waitUntil('the pause', async () => (await bench.server.sql('select from pg_locks where not granted')).length)
    await fence.transaction(pool, grantWithToken('a', RECENT_TOKEN))
    await pausing.query('select pg_advisory_unlock(1)')
    expect(await pruning).toBe(1)
    await expect(fence.transaction(pool, grantWithToken('a', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  },
)

it.each([OLD_TOKEN, RECENT_TOKEN])(
  'a fenced transaction waits for the batch that deletes its row, and stores its token (%#)',
  async (token) => {
    const { pool, fence } = await withOldRows()
    const pruner = await bench.connect()
    await pruner.query('begin')
    await fence.prune(pruner, OLDER_THAN_A_WEEK)
    const writing = fence.transaction(pool, grantWithToken('a', token))
    await waitUntil('a wait', async () => (await bench.server.sql('select from pg_locks where not granted')).length)
    await pruner.query('commit')
    await writing
    await expect(fence.transaction(pool, grantWithToken('a', token - 1))).rejects.toThrow(StaleTokenError)
  },
)

it('prune names a missing privilege, and a missing db', async () => {
  const { table, fence } = await withOldRows()
  const writer = await bench.connect()
  await writer.query(`create role writer; grant select, insert, update on ${table} to writer; set role writer`)
  await expect(fence.prune(writer, OLDER_THAN_A_WEEK)).rejects.toThrow(`DELETE on "public"."${table}"`)
  await expect(fence.prune(OLDER_THAN_A_WEEK as never, undefined as never)).rejects.toThrow(
    'fence.prune(db, { olderThanMs })',
  )
})
