// The fast path of the check on Postgres: what an uncontended check costs, and when that path must give way.

import type pg from 'pg'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { InvalidArgumentError, StaleTokenError } from '../../../../src/core/errors.js'
import { NO_RESPONSE_TIMEOUTS } from '../../../../src/fence/response-timeouts.js'
import { LockWaitMonitor } from '../../../../src/fence/wait-monitor.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { guardTransaction } from '../../../../src/stores/postgres/driver/application-transaction.js'
import { FenceChecker } from '../../../../src/stores/postgres/fence/check.js'
import { type PostgresTransaction, postgresFence } from '../../../../src/stores/postgres/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { PgBouncer, PgpoolII, PostgresServer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'
import { captureError, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()
const fence = postgresFence()
const concurrent = postgresFence({ concurrent: true })

beforeAll(() => fence.install(bench.createPool()))

async function begin(isolation = 'read committed'): Promise<pg.PoolClient> {
  const tx = await bench.connect()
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
    const [key, session] = [uniqueName(), await bench.connect()]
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
      await check(pool as never, tx as never, makeGrant(key, 'a', token))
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

  it('admit needs only the fast path', async () => {
    expect(await counts(admitting(fence))).toEqual({ newKey: short, newToken: short, repeatedToken: short })
  })

  it('admit with concurrent needs only the fast path', async () => {
    expect(await counts(admitting(concurrent))).toEqual({ newKey: short, newToken: short, repeatedToken: short })
  })

  it('transaction needs only the fast path', async () => {
    const counted = await counts((pool, _, grant) => fence.transaction(pool, grant))
    expect(counted).toEqual({ newKey: short, newToken: short, repeatedToken: short })
  })
})

it('the fast path takes the same advisory lock and marks as the full check', async () => {
  const grant = makeGrant(uniqueName(), 'a', 2 ** 50 + 5)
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
  const [tx, grant] = [await begin(), makeGrant(uniqueName(), 'a')]
  for (let i = 0; i < 64; i++) await fence.admit(tx, grant)
  await fence.admit(tx, makeGrant(uniqueName(), 'a'))
  expect(await advisoryLocks(tx)).toHaveLength(6)
})

it('behind a row lock of Holdfast 0.3.0, the fast path does not wait, so that the waiter can find its blocker', async () => {
  const [key, old, next] = [uniqueName(), await begin(), await begin()]
  await fence.transaction(bench.createPool(), makeGrant(key, 'a', 1))
  await old.query('select from holdfast_fence where resource = $1 for share', [key])
  await next.query("set local lock_timeout = '10s'")
  await fence.admit(
    observed(next, () => old.query('commit')),
    makeGrant(key, 'b', 2),
  )
  await next.query('commit')
  await expect(fence.transaction(bench.createPool(), makeGrant(key, 'a', 1))).rejects.toThrow(StaleTokenError)
})

it.each([
  { token: 1, claim: 'b', code: 'STALE_TOKEN' },
  { token: 2, claim: 'b', code: 'STALE_TOKEN' },
  { token: 3, claim: 'b', code: undefined },
])('after waiting for an uncommitted first row of Holdfast 0.3.0, the tokens are compared: %j', async (asked) => {
  const [key, old, next] = [uniqueName(), await begin(), await begin()]
  const { sql, params } = fence.statement(makeGrant(key, 'a', 2))
  await old.query(sql, [...params])
  const admitting = captureError(concurrent.admit(next, makeGrant(key, asked.claim, asked.token)))
  await waitUntil('a wait', async () => (await bench.server.sql('select from pg_locks where not granted')).length)
  await old.query('commit')
  expect(((await admitting) as StaleTokenError | undefined)?.code).toBe(asked.code)
})

it.each([
  { isBlocked: true, code: '40001' },
  { isBlocked: false, code: undefined },
])('at REPEATABLE READ, a new holder fails only if the old one commits after the first step: %j', async (example) => {
  const [key, old, next] = [uniqueName(), await begin(), await begin('repeatable read')]
  await fence.transaction(bench.createPool(), makeGrant(key, 'a', 1))
  if (example.isBlocked) await concurrent.admit(old, makeGrant(key, 'a', 1))
  const tx: PostgresTransaction = observed(next, () => old.query('commit'))
  const error = await captureError(fence.admit(tx, makeGrant(key, 'b', 2)))
  expect((error as pg.DatabaseError | undefined)?.code).toBe(example.code)
})

it('with concurrent, only the wait takes the exclusive lock after the fast path has failed', async () => {
  const [key, first, second] = [uniqueName(), await begin(), await begin()]
  await fence.transaction(bench.createPool(), makeGrant(key, 'a', 1))
  await fence.admit(first, makeGrant(key, 'b', 2))
  const marksOnly: boolean[] = []
  const tx = observed(second, async () => {
    await first.query('rollback')
    marksOnly.push(!JSON.stringify(await advisoryLocks(second)).includes('ExclusiveLock'))
  })
  await concurrent.admit(tx, makeGrant(key, 'b', 2))
  expect(marksOnly.slice(0, 3)).toEqual([true, true, false])
})

it('admit rejects if a commit that was sent earlier ends the transaction before the fast path', async () => {
  const tx = await begin()
  const committing = tx.query('commit')
  await expect(fence.admit(tx, makeGrant(uniqueName(), 'a'))).rejects.toThrow(InvalidArgumentError)
  await committing
})

it.each(['PgBouncer', 'Pgpool-II'])('behind %s, transactions are fenced and can use savepoints', async (name) => {
  const primary = bench.server
  const standby =
    name === 'Pgpool-II' ? await PostgresServer.start({ standbyOf: { primary, name: 'other' } }) : undefined
  onTestFinished(() => standby?.stop())
  const proxy = await (standby ? PgpoolII.start(primary, standby) : PgBouncer.start(primary))
  onTestFinished(() => proxy.stop())
  const [key, pool] = [uniqueName(), createPgPool(proxy.url, { max: 2 })]
  onTestFinished(() => pool.end())
  const write = (token: number) => fence.transaction(pool, makeGrant(key, 'a', token), (tx) => tx.query('savepoint a'))
  for (const token of [1, 1, 2]) await write(token)
  await expect(write(1)).rejects.toThrow(StaleTokenError)
  await expect(fence.admit(pool, makeGrant(uniqueName(), 'a'))).rejects.toThrow(InvalidArgumentError)
})

it('admit on a pool rejects, and leaves the token unchanged', async () => {
  const [key, pool] = [uniqueName(), bench.createPool()]
  await expect(fence.admit(pool, makeGrant(key, 'b', 9))).rejects.toThrow(InvalidArgumentError)
  expect(await fence.transaction(pool, makeGrant(key, 'a', 6), () => 'admitted')).toBe('admitted')
})

describe('a token that the fence object has admitted before', () => {
  async function remembered(): Promise<Grant> {
    const grant = makeGrant(uniqueName(), 'a', 2 ** 50)
    await concurrent.transaction(bench.createPool(), grant)
    return grant
  }
  const nextOf = ({ key, token }: Grant): Grant => makeGrant(key, 'b', token + 1)
  const untilWaiting = (count: number) =>
    waitUntil('waits', async () => (await bench.server.sql('select from pg_locks where not granted')).length >= count)

  /** Admits the grant, and calls `between` after the first statement. Returns the advisory locks at that moment. */
  async function admitAround(grant: Grant, between: () => unknown = () => {}) {
    const tx = await begin()
    let locks: unknown[] | undefined
    const pausing = observed(tx, async () => {
      if (locks !== undefined) return
      locks = await advisoryLocks(tx)
      await between()
    })
    const error = await captureError(concurrent.admit(pausing, grant))
    await tx.query('commit')
    if (error !== undefined) expect(error).toBeInstanceOf(StaleTokenError)
    return { locks, isStale: error instanceof StaleTokenError }
  }

  it('a repeated token takes the same locks as the full check, and shares them', async () => {
    const [grant, short, full] = [await remembered(), await begin(), await begin()]
    await concurrent.admit(short, grant)
    const locking = 'select from holdfast_fence where resource = $1 for no key update nowait'
    await expect(bench.server.sql(locking, [grant.key])).rejects.toThrow('could not obtain lock')
    await postgresFence({ concurrent: true }).admit(full, grant)
    expect(await advisoryLocks(short)).toHaveLength(3)
    expect(await advisoryLocks(short)).toEqual(await advisoryLocks(full))
  })

  it('a repeated token locks no other resource, even if the server scans the table', async () => {
    const [grant, tx] = [await remembered(), await begin()]
    await remembered()
    await bench.server.sql('update holdfast_fence set token = token where resource = $1', [grant.key])
    await tx.query('set local enable_indexscan = off; set local enable_bitmapscan = off')
    const sent: string[] = []
    await concurrent.admit(
      observed(tx, (text) => sent.push(text)),
      grant,
    )
    expect([sent.length, (await advisoryLocks(tx)).length]).toEqual([2, 3])
  })

  it('a repeated token gets the idle limit of transaction, and advisory locks for only 64 resources', async () => {
    const [pool, grants] = [bench.createPool(), Array.from({ length: 66 }, () => makeGrant(uniqueName(), 'a'))]
    await fence.transaction(pool, grants)
    expect(await fence.transaction(pool, grants, advisoryLocks)).toHaveLength(3 * 64)
    const show = (tx: pg.PoolClient) => tx.query('show idle_in_transaction_session_timeout')
    expect(Object.values((await fence.transaction(pool, grants.slice(0, 1), show)).rows[0])).toEqual(['30s'])
  })

  it('a repeated token is rejected outside a transaction, and sets no marks on an unguarded connection', async () => {
    const [grant, tx] = [await remembered(), await begin()]
    await expect(concurrent.admit(await bench.connect(), grant)).rejects.toThrow(InvalidArgumentError)
    const printed = captureWarnings()
    await tx.query("set local application_name = 'postgres.js'")
    // Only a wrapper, which hides its driver, is judged by that name.
    await concurrent.admit({ query: tx.query.bind(tx) }, grant)
    expect(await advisoryLocks(tx)).toHaveLength(1)
    expect(printed).toEqual([expect.stringContaining('HOLDFAST_UNGUARDED_TRANSACTION')])
  })

  it('admit without concurrent locks exclusively after transaction has admitted the token', async () => {
    const [grant, tx] = [makeGrant(uniqueName(), 'a'), await begin()]
    await fence.transaction(bench.createPool(), grant)
    await fence.admit(tx, grant)
    expect(await advisoryLocks(tx)).toContainEqual(expect.objectContaining({ mode: 'ExclusiveLock' }))
  })

  it.each([
    { change: 'update holdfast_fence set token = token + 1', isStale: true },
    { change: "update holdfast_fence set claim = 'b'", isStale: true },
    { change: 'update holdfast_fence set token = 1', isStale: false },
    { change: 'delete from holdfast_fence', isStale: false },
  ])(
    'the row decides about a repeated token, which takes no shared lock after: $change',
    async ({ change, isStale }) => {
      const grant = await remembered()
      await bench.server.sql(`${change} where resource = $1`, [grant.key])
      expect(await admitAround(grant)).toEqual({ locks: [], isStale })
      await expect(fence.transaction(bench.createPool(), { ...grant, token: grant.token - 1 })).rejects.toThrow(
        StaleTokenError,
      )
    },
  )

  it.each(['commit', 'rollback'])(
    'a repeated token obeys the %s of a new holder that has only the row lock',
    async (end) => {
      const [grant, next] = [await remembered(), await begin()]
      const { sql, params } = fence.statement(nextOf(grant))
      await next.query(sql, [...params])
      expect(await admitAround(grant, () => next.query(end))).toMatchObject({ isStale: end === 'commit' })
    },
  )

  it('a repeated token is rejected if a new holder commits between the snapshot and the lock of its statement', async () => {
    const [grant, tx, pausing] = [await remembered(), await begin(), await begin()]
    await pausing.query('select pg_advisory_xact_lock(1)')
    const pause = (text: string) => text.replace(' offset 0', ', pg_advisory_xact_lock(1) offset 0')
    const admitting = captureError(concurrent.admit({ query: (text, values) => tx.query(pause(text), values) }, grant))
    await untilWaiting(1)
    await fence.transaction(bench.createPool(), nextOf(grant))
    await pausing.query('commit')
    expect(await admitting).toBeInstanceOf(StaleTokenError)
  })

  it('a repeated token does not pass a new holder between two slices of its wait', async () => {
    const [grant, old, next] = [await remembered(), await begin(), await begin()]
    await concurrent.admit(old, grant)
    let late: Promise<unknown> | undefined
    const waiter = {
      async query(text: string, values: unknown[]) {
        const result = await next.query(text.replace(/(''lock_timeout'', '')\d+/, '$1 1'), values)
        if (text.startsWith('do ') && late === undefined) {
          await new Promise((resolve) => {
            late = admitAround(grant, () => old.query('commit').then(resolve))
          })
        }
        return result
      },
    }
    await fence.admit(waiter, nextOf(grant))
    await next.query('commit')
    expect(await late).toEqual({ locks: [], isStale: true })
  })

  it('at REPEATABLE READ, a new holder that repeats a rolled back token notices a commit after its snapshot', async () => {
    const [grant, first, old] = [await remembered(), await begin('repeatable read'), await begin()]
    await concurrent.admit(first, nextOf(grant))
    await first.query('rollback')
    await postgresFence({ concurrent: true }).admit(old, grant)
    const retry = observed(await begin('repeatable read'), () => old.query('commit'))
    await expect(concurrent.admit(retry, nextOf(grant))).rejects.toMatchObject({ code: '40001' })
  })

  it.each([
    { others: 9_999, statements: 2 },
    { others: 10_000, statements: 3 },
  ])('after $others other resources, a repeated token takes $statements statements', async ({ others, statements }) => {
    const [grant, checks] = [await remembered(), new FenceChecker('holdfast_fence', new LockWaitMonitor())]
    const check = {
      grant,
      resource: grant.key,
      isConcurrent: true,
      isOwnTransaction: false,
      responses: NO_RESPONSE_TIMEOUTS,
    }
    checks.rememberAdmission(check, 'shared')
    for (let i = 0; i < others; i++) checks.rememberAdmission({ ...check, resource: String(i) }, 'exclusive')
    const sent: string[] = []
    await checks.run(await guardTransaction(observed(await begin(), (text) => sent.push(text))), check)
    expect(sent).toHaveLength(statements)
  })
})
