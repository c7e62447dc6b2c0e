// The first step of the check on Postgres: what an uncontended check costs, and when that step must give way.
import type pg from 'pg'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { InvalidArgumentError, StaleTokenError } from '../../../../src/core/errors.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { type PostgresTransaction, postgresFence } from '../../../../src/stores/postgres/index.js'
import { PgBouncer, PgpoolII, PostgresServer, waitUntil } from '../../../servers/postgres.js'
import { pgPool } from '../clients.js'
import { Bench, errorOf, fresh, grantOf } from '../harness.js'

const bench = Bench.here()
const fence = postgresFence()
const concurrent = postgresFence({ concurrent: true })

beforeAll(() => fence.install(bench.pool()))

async function begin(isolation = 'read committed'): Promise<pg.PoolClient> {
  const tx = await bench.session()
  await tx.query(`begin isolation level ${isolation}`)
  onTestFinished(async () => void (await tx.query('rollback')))
  return tx
}

/** A wrapper that calls `after` with the text of each statement. Like an ORM, it hides the transaction status. */
const observed = (tx: pg.PoolClient, after: (text: string) => unknown) => ({
  async query(text: string, values?: unknown[]) {
    const result = await tx.query(text, values)
    await after(text)
    return result
  },
})

const advisoryLocks = async (tx: pg.PoolClient): Promise<unknown[]> => {
  const own =
    "select objsubid, classid, objid, mode from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()"
  return (await tx.query(`${own} order by 1, 2, 3`)).rows
}

describe.each([
  { client: 'pg', extra: 0 },
  { client: 'a client that hides its transaction status', extra: 1 },
])('the statements of an uncontended check with $client', ({ extra }) => {
  async function counts(check: (pool: never, tx: pg.PoolClient, grant: Grant) => Promise<unknown>) {
    const [key, session] = [fresh(), await bench.session()]
    let count = 0
    const tx = {
      ...observed(session, (text) => (count += Number(!/^(begin|commit)$/.test(text)))),
      ...(extra === 0 && { getTransactionStatus: () => Reflect.get(session, 'getTransactionStatus').call(session) }),
      on() {},
      release() {},
    }
    // The first transaction of a pool also starts a migration, which is not counted.
    const idle = { query: async () => ({ rows: [] }), on() {}, release() {} }
    const countOf = async (token: number) => {
      const connections = [tx]
      count = 0
      const pool = { connect: async () => connections.pop() ?? idle, query: idle.query }
      await check(pool as never, tx as never, grantOf(key, 'a', token))
      return count
    }
    return { newKey: await countOf(1), newToken: await countOf(2), repeatedToken: await countOf(2) }
  }

  const admitting = (through: typeof fence) => async (_: never, tx: pg.PoolClient, grant: Grant) => {
    await tx.query('begin')
    await through.admit(tx, grant)
    await tx.query('commit')
  }
  const short = 1 + extra

  it('admit needs only the first step', async () => {
    expect(await counts(admitting(fence))).toEqual({ newKey: short, newToken: short, repeatedToken: short })
  })

  it('admit with concurrent needs more only for the shared lock', async () => {
    expect(await counts(admitting(concurrent))).toEqual({ newKey: short, newToken: short, repeatedToken: 3 })
  })

  it('transaction needs more only for the shared lock', async () => {
    const counted = await counts((pool, _, grant) => fence.transaction(pool, grant))
    expect(counted).toEqual({ newKey: short, newToken: short, repeatedToken: 3 })
  })
})

it('the first step takes the same advisory lock and marks as the full check', async () => {
  const grant = grantOf(fresh(), 'a', 2 ** 50 + 5)
  const locksAt = async (isolation: string) => {
    const tx = await begin(isolation)
    await fence.admit(tx, grant)
    return advisoryLocks(tx).finally(() => tx.query('rollback'))
  }
  const locks = await locksAt('read committed')
  expect(locks).toHaveLength(3)
  expect(locks).toEqual(await locksAt('repeatable read'))
})

it('a resource that is admitted repeatedly counts once among the 64 with advisory locks', async () => {
  const [tx, grant] = [await begin(), grantOf(fresh(), 'a')]
  for (let i = 0; i < 64; i++) await fence.admit(tx, grant)
  await fence.admit(tx, grantOf(fresh(), 'a'))
  expect(await advisoryLocks(tx)).toHaveLength(6)
})

it('behind a row lock of Holdfast 0.3.0, the first step does not wait, so that the waiter can find its blocker', async () => {
  const [key, old, next] = [fresh(), await begin(), await begin()]
  await fence.transaction(bench.pool(), grantOf(key, 'a', 1))
  await old.query('select from holdfast_fence where resource = $1 for share', [key])
  await next.query("set local lock_timeout = '10s'")
  await fence.admit(
    observed(next, () => old.query('commit')),
    grantOf(key, 'b', 2),
  )
  await next.query('commit')
  await expect(fence.transaction(bench.pool(), grantOf(key, 'a', 1))).rejects.toThrow(StaleTokenError)
})

it.each([
  { token: 1, claim: 'b', code: 'STALE_TOKEN' },
  { token: 2, claim: 'b', code: 'STALE_TOKEN' },
  { token: 3, claim: 'b', code: undefined },
])('after waiting for an uncommitted first row of Holdfast 0.3.0, the tokens are compared: %j', async (asked) => {
  const [key, old, next] = [fresh(), await begin(), await begin()]
  const { sql, params } = fence.statement(grantOf(key, 'a', 2))
  await old.query(sql, [...params])
  const admitting = errorOf(concurrent.admit(next, grantOf(key, asked.claim, asked.token)))
  await waitUntil('a wait', async () => (await bench.server.sql('select from pg_locks where not granted')).length)
  await old.query('commit')
  expect(((await admitting) as StaleTokenError | undefined)?.code).toBe(asked.code)
})

it.each([
  { isBlocked: true, code: '40001' },
  { isBlocked: false, code: undefined },
])('at REPEATABLE READ, a new holder fails only if the old one commits after the first step: %j', async (example) => {
  const [key, old, next] = [fresh(), await begin(), await begin('repeatable read')]
  await fence.transaction(bench.pool(), grantOf(key, 'a', 1))
  if (example.isBlocked) await concurrent.admit(old, grantOf(key, 'a', 1))
  const tx: PostgresTransaction = observed(next, () => old.query('commit'))
  const error = await errorOf(fence.admit(tx, grantOf(key, 'b', 2)))
  expect((error as pg.DatabaseError | undefined)?.code).toBe(example.code)
})

it('with concurrent, only the wait takes the exclusive lock after the first step has failed', async () => {
  const [key, first, second] = [fresh(), await begin(), await begin()]
  await fence.transaction(bench.pool(), grantOf(key, 'a', 1))
  await concurrent.admit(first, grantOf(key, 'b', 2))
  const marksOnly: boolean[] = []
  const tx = observed(second, async () => {
    await first.query('rollback')
    marksOnly.push(!JSON.stringify(await advisoryLocks(second)).includes('ExclusiveLock'))
  })
  await concurrent.admit(tx, grantOf(key, 'b', 2))
  expect(marksOnly.slice(0, 3)).toEqual([true, true, false])
})

it('admit rejects if a commit that was sent earlier ends the transaction before the first step', async () => {
  const tx = await begin()
  const committing = tx.query('commit')
  await expect(fence.admit(tx, grantOf(fresh(), 'a'))).rejects.toThrow(InvalidArgumentError)
  await committing
})

it.each(['PgBouncer', 'Pgpool-II'])('behind %s, transactions are fenced and can use savepoints', async (name) => {
  const primary = bench.server
  const standby =
    name === 'Pgpool-II' ? await PostgresServer.start({ standbyOf: { primary, name: 'other' } }) : undefined
  onTestFinished(() => standby?.stop())
  const proxy = await (standby ? PgpoolII.start(primary, standby) : PgBouncer.start(primary))
  onTestFinished(() => proxy.stop())
  const [key, pool] = [fresh(), pgPool(proxy.url, { max: 2 })]
  onTestFinished(() => pool.end())
  const write = (token: number) => fence.transaction(pool, grantOf(key, 'a', token), (tx) => tx.query('savepoint a'))
  for (const token of [1, 1, 2]) await write(token)
  await expect(write(1)).rejects.toThrow(StaleTokenError)
  await expect(fence.admit(pool, grantOf(fresh(), 'a'))).rejects.toThrow(InvalidArgumentError)
})

it('admit on a pool rejects, and leaves the token unchanged', async () => {
  const [key, pool] = [fresh(), bench.pool()]
  await expect(fence.admit(pool, grantOf(key, 'b', 9))).rejects.toThrow(InvalidArgumentError)
  expect(await fence.transaction(pool, grantOf(key, 'a', 6), () => 'admitted')).toBe('admitted')
})
