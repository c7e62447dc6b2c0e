// `fence.prune` on Postgres: the cases that all engines share, and its races with fenced transactions.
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

const fixture = PostgresFixture.forSuite()

definePruneTests(() => {
  const table = uniqueName('fence')
  const pool = fixture.createPool()
  const fence = postgresFence({ table })
  return {
    write: (grant) => fence.transaction(pool, grant),
    seed: (resources, token) =>
      pool.query(`insert into ${table} select unnest($1::text[]), $2, 'a'`, [resources, token]),
    prune: (options, beforeDelete) =>
      fence.prune(
        interceptMethod(pool, 'query', (sql) => String(sql).includes('delete') && beforeDelete?.()),
        options,
      ),
    stored: async () => (await pool.query(`select resource from ${table}`)).rows.map(({ resource }) => resource),
  }
})

const TOKENS = [
  ['an old', OLD_TOKEN],
  ['a recent', RECENT_TOKEN],
] as const

/** The resources `a` and `b` are both old enough to be pruned. */
async function createFenceWithOldRows() {
  const table = uniqueName('fence')
  const pool = fixture.createPool()
  const fence = postgresFence({ table })
  await fence.transaction(pool, [grantWithToken('a', OLD_TOKEN), grantWithToken('b', OLD_TOKEN)])
  return { table, pool, fence }
}

it.each(TOKENS)('prune through postgres.js skips the row of an open transaction with %s token', async (_, token) => {
  const { pool, fence } = await createFenceWithOldRows()
  const sql = postgres(fixture.server.url)
  onTestFinished(() => sql.end())

  const deletedCount = await fence.transaction(pool, grantWithToken('a', token), () =>
    fence.prune(sql, OLDER_THAN_A_WEEK),
  )

  expect(deletedCount).toBe(1) // only b
  await expect(fence.transaction(pool, grantWithToken('a', token - 1))).rejects.toThrow(StaleTokenError)
})

it.each(['read committed', 'serializable'])(
  'at %s, prune keeps a row whose token is raised after its snapshot',
  async (level) => {
    const { table, pool, fence } = await createFenceWithOldRows()
    const blocker = await fixture.connect()
    const pruner = await fixture.connect()
    // The trigger pauses the DELETE after it has taken its snapshot, until the blocker releases an advisory lock.
    await pool.query(`create or replace function pause() returns trigger language plpgsql
      as 'begin perform pg_advisory_xact_lock(1); return null; end';
    create trigger pause before delete on ${table} execute function pause()`)
    await blocker.query('select pg_advisory_lock(1)')
    await pruner.query(`set default_transaction_isolation = '${level}'`)

    const pruning = fence.prune(pruner, OLDER_THAN_A_WEEK)
    await waitUntil(
      'the pause',
      async () => (await fixture.server.sql('select from pg_locks where not granted')).length,
    )
    await fence.transaction(pool, grantWithToken('a', RECENT_TOKEN))
    await blocker.query('select pg_advisory_unlock(1)')

    expect(await pruning).toBe(1) // only b
    await expect(fence.transaction(pool, grantWithToken('a', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  },
)

it.each(TOKENS)(
  'a fenced transaction with %s token waits for the prune that deletes its row, and stores its token',
  async (_, token) => {
    const { pool, fence } = await createFenceWithOldRows()
    const pruner = await fixture.connect()
    // The open transaction keeps the deleted rows locked.
    await pruner.query('begin')
    await fence.prune(pruner, OLDER_THAN_A_WEEK)

    const writing = fence.transaction(pool, grantWithToken('a', token))
    await waitUntil('a wait', async () => (await fixture.server.sql('select from pg_locks where not granted')).length)
    await pruner.query('commit')
    await writing

    await expect(fence.transaction(pool, grantWithToken('a', token - 1))).rejects.toThrow(StaleTokenError)
  },
)

it('the error of prune names a missing DELETE privilege, or shows the signature if `db` is left out', async () => {
  const { table, fence } = await createFenceWithOldRows()
  const writer = await fixture.connect()
  await writer.query(`create role writer; grant select, insert, update on ${table} to writer; set role writer`)

  await expect(fence.prune(writer, OLDER_THAN_A_WEEK)).rejects.toThrow(`DELETE on "public"."${table}"`)
  await expect(fence.prune(OLDER_THAN_A_WEEK as never, undefined as never)).rejects.toThrow(
    'fence.prune(db, { olderThanMs })',
  )
})
