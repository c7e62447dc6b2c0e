// The fast path of the fence's check on Postgres: how many statements an uncontended check sends, and when it must fall
// back to the slow path.
//
// Besides the row lock, a check takes three advisory locks: the resource lock, and two shared "marks" that show its
// token to other sessions. A transaction takes them for at most 64 resources. See fence/locks-sql.ts in the source.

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

const LOCKS_PER_RESOURCE = 3
const SERIALIZATION_FAILURE = '40001'

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()
const concurrentFence = postgresFence({ concurrent: true })

beforeAll(() => fence.install(fixture.createPool()))

async function begin(isolation = 'read committed'): Promise<pg.PoolClient> {
  const tx = await fixture.connect()
  await tx.query(`begin isolation level ${isolation}`)
  onTestFinished(async () => void (await tx.query('rollback')))
  return tx
}

/**
 * Wraps `tx` so that `hook` runs after each statement, before the fence sees the result. Like an ORM, the wrapper hides
 * the transaction status.
 */
const afterEachStatement = (tx: pg.PoolClient, hook: (text: string) => unknown) => ({
  async query(text: string, values?: unknown[]) {
    const result = await tx.query(text, values)
    await hook(text)
    return result
  },
})

const readAdvisoryLocks = async (tx: pg.PoolClient): Promise<unknown[]> => {
  const ownLocksSql =
    "select objsubid, classid, objid, mode from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()"
  return (await tx.query(`${ownLocksSql} order by 1, 2, 3`)).rows
}

// Without the transaction status, the fence needs another statement to find out whether a transaction is open.
describe.each([
  { client: 'pg', extraStatements: 0 },
  { client: 'a client that hides its transaction status', extraStatements: 1 },
])('the statements of an uncontended check with $client', ({ extraStatements }) => {
  /** Runs `check` three times on one key, and counts its statements other than BEGIN and COMMIT. */
  async function countStatements(check: (pool: never, tx: pg.PoolClient, grant: Grant) => Promise<unknown>) {
    const key = uniqueName()
    const session = await fixture.connect()
    let count = 0
    const tx = {
      ...afterEachStatement(session, (text) => (count += Number(!/^(begin|commit)$/.test(text)))),
      ...(extraStatements === 0 && {
        getTransactionStatus: () => Reflect.get(session, 'getTransactionStatus').call(session),
      }),
      on() {},
      release() {},
    }
    // The first transaction of a pool also starts a migration. It gets this stub, so that it is not counted.
    const stubConnection = { query: async () => ({ rows: [] }), on() {}, release() {} }

    const countForToken = async (token: number) => {
      const connections = [tx]
      count = 0
      const pool = { connect: async () => connections.pop() ?? stubConnection, query: stubConnection.query }
      await check(pool as never, tx as never, makeGrant(key, 'a', token))
      return count
    }
    return { newKey: await countForToken(1), newToken: await countForToken(2), repeatedToken: await countForToken(2) }
  }

  const admitWith = (testedFence: typeof fence) => async (_: never, tx: pg.PoolClient, grant: Grant) => {
    await tx.query('begin')
    await testedFence.admit(tx, grant)
    await tx.query('commit')
  }

  const fastPathCount = 1 + extraStatements
  const fastPathOnly = { newKey: fastPathCount, newToken: fastPathCount, repeatedToken: fastPathCount }

  it('admit needs only the fast path', async () => {
    expect(await countStatements(admitWith(fence))).toEqual(fastPathOnly)
  })

  it('admit with the concurrent option needs only the fast path', async () => {
    expect(await countStatements(admitWith(concurrentFence))).toEqual(fastPathOnly)
  })

  it('fence.transaction needs only the fast path', async () => {
    expect(await countStatements((pool, _, grant) => fence.transaction(pool, grant))).toEqual(fastPathOnly)
  })
})

it('the fast path takes the same advisory locks as the slow path', async () => {
  // Each mark shows 31 bits of the token, and this token has bits in both.
  const grant = makeGrant(uniqueName(), 'a', 2 ** 50 + 5)
  const admitAndReadLocks = async (isolation: string) => {
    const tx = await begin(isolation)
    await fence.admit(tx, grant)
    return readAdvisoryLocks(tx).finally(() => tx.query('rollback'))
  }

  const fastPathLocks = await admitAndReadLocks('read committed')

  expect(fastPathLocks).toHaveLength(LOCKS_PER_RESOURCE)
  // Above READ COMMITTED, this check takes the slow path.
  expect(fastPathLocks).toEqual(await admitAndReadLocks('repeatable read'))
})

it('a resource that is admitted repeatedly counts once toward the limit of 64 with advisory locks', async () => {
  const tx = await begin()
  const grant = makeGrant(uniqueName(), 'a')

  for (let i = 0; i < 64; i++) await fence.admit(tx, grant)
  await fence.admit(tx, makeGrant(uniqueName(), 'a'))

  expect(await readAdvisoryLocks(tx)).toHaveLength(2 * LOCKS_PER_RESOURCE)
})

// Only the slow path looks for frozen blockers, so that is where a new holder must wait.
it('the fast path does not wait for a row that is locked without an advisory lock', async () => {
  const key = uniqueName()
  const oldHolderTx = await begin()
  const newHolderTx = await begin()
  await fence.transaction(fixture.createPool(), makeGrant(key, 'a', 1))
  await oldHolderTx.query('select from holdfast_fence where resource = $1 for share', [key])

  // The old holder commits only after the fast path has returned. A fast path that waited would hit the lock timeout.
  await newHolderTx.query("set local lock_timeout = '10s'")
  await fence.admit(
    afterEachStatement(newHolderTx, () => oldHolderTx.query('commit')),
    makeGrant(key, 'b', 2),
  )
  await newHolderTx.query('commit')

  await expect(fence.transaction(fixture.createPool(), makeGrant(key, 'a', 1))).rejects.toThrow(StaleTokenError)
})

it.each([
  { token: 1, claim: 'b', code: 'STALE_TOKEN' },
  { token: 2, claim: 'b', code: 'STALE_TOKEN' },
  { token: 3, claim: 'b', code: undefined },
])(
  'a check that waited for `fence.statement` to insert token 2 compares its own token with it: %j',
  async (example) => {
    const key = uniqueName()
    const insertingTx = await begin()
    const waitingTx = await begin()
    // `fence.statement` takes no advisory lock.
    const { sql, params } = fence.statement(makeGrant(key, 'a', 2))
    await insertingTx.query(sql, [...params])

    // The insert commits only after `pg_locks` shows that the check is waiting for it.
    const admitError = captureError(concurrentFence.admit(waitingTx, makeGrant(key, example.claim, example.token)))
    await waitUntil('a wait', async () => (await fixture.server.sql('select from pg_locks where not granted')).length)
    await insertingTx.query('commit')

    expect(((await admitError) as StaleTokenError | undefined)?.code).toBe(example.code)
  },
)

it.each([
  { isBlocked: true, code: SERIALIZATION_FAILURE },
  { isBlocked: false, code: undefined },
])('at REPEATABLE READ, a new holder fails only if the old one commits after its snapshot: %j', async (example) => {
  const key = uniqueName()
  const oldHolderTx = await begin()
  const newHolderTx = await begin('repeatable read')
  await fence.transaction(fixture.createPool(), makeGrant(key, 'a', 1))
  if (example.isBlocked) await concurrentFence.admit(oldHolderTx, makeGrant(key, 'a', 1))

  // The old holder commits after the new holder's first statement, which takes the snapshot.
  const hookedTx: PostgresTransaction = afterEachStatement(newHolderTx, () => oldHolderTx.query('commit'))
  const error = await captureError(fence.admit(hookedTx, makeGrant(key, 'b', 2)))

  expect((error as pg.DatabaseError | undefined)?.code).toBe(example.code)
})

it('if the fast path of a concurrent check fails, only its waiting statement takes the exclusive lock', async () => {
  const key = uniqueName()
  const blockingTx = await begin()
  const checkingTx = await begin()
  await fence.transaction(fixture.createPool(), makeGrant(key, 'a', 1))
  await fence.admit(blockingTx, makeGrant(key, 'b', 2))

  // The blocker makes the fast path fail, and rolls back right after it.
  const hadExclusiveLock: boolean[] = []
  const hookedTx = afterEachStatement(checkingTx, async () => {
    await blockingTx.query('rollback')
    hadExclusiveLock.push(JSON.stringify(await readAdvisoryLocks(checkingTx)).includes('ExclusiveLock'))
  })
  await concurrentFence.admit(hookedTx, makeGrant(key, 'b', 2))

  // The statements are the fast path, the attempt that never waits, and the wait.
  expect(hadExclusiveLock.slice(0, 3)).toEqual([false, false, true])
})

it('admit rejects if an unawaited commit ends the transaction before the fast path runs', async () => {
  const tx = await begin()
  const committing = tx.query('commit')

  await expect(fence.admit(tx, makeGrant(uniqueName(), 'a'))).rejects.toThrow(InvalidArgumentError)
  await committing
})

it.each(['PgBouncer', 'Pgpool-II'])('behind %s, transactions are fenced and can use savepoints', async (proxyName) => {
  const primary = fixture.server
  const standby =
    proxyName === 'Pgpool-II' ? await PostgresServer.start({ standbyOf: { primary, name: 'other' } }) : undefined
  onTestFinished(() => standby?.stop())
  const proxy = await (standby ? PgpoolII.start(primary, standby) : PgBouncer.start(primary))
  onTestFinished(() => proxy.stop())
  const key = uniqueName()
  const pool = createPgPool(proxy.url, { max: 2 })
  onTestFinished(() => pool.end())

  const write = (token: number) => fence.transaction(pool, makeGrant(key, 'a', token), (tx) => tx.query('savepoint a'))
  for (const token of [1, 1, 2]) await write(token)

  await expect(write(1)).rejects.toThrow(StaleTokenError)
  await expect(fence.admit(pool, makeGrant(uniqueName(), 'a'))).rejects.toThrow(InvalidArgumentError)
})

it('admit rejects a pool in place of a transaction, and does not store the token', async () => {
  const key = uniqueName()
  const pool = fixture.createPool()

  await expect(fence.admit(pool, makeGrant(key, 'b', 9))).rejects.toThrow(InvalidArgumentError)

  expect(await fence.transaction(pool, makeGrant(key, 'a', 6), () => 'admitted')).toBe('admitted')
})

// A fence object remembers the last token that it admitted for each resource. A concurrent check of that token first
// tries a fast path that takes shared locks.
describe('a token that the fence object has admitted before', () => {
  async function admitNewGrant(): Promise<Grant> {
    const grant = makeGrant(uniqueName(), 'a', 2 ** 50)
    await concurrentFence.transaction(fixture.createPool(), grant)
    return grant
  }

  const nextGrantAfter = ({ key, token }: Grant): Grant => makeGrant(key, 'b', token + 1)
  const waitForLockWaits = (count: number) =>
    waitUntil('waits', async () => (await fixture.server.sql('select from pg_locks where not granted')).length >= count)

  /** Admits the grant, and calls `afterFastPath` after the first statement. `locks` are its advisory locks by then. */
  async function admitWithPause(grant: Grant, afterFastPath: () => unknown = () => {}) {
    const tx = await begin()
    let locks: unknown[] | undefined
    const pausingTx = afterEachStatement(tx, async () => {
      if (locks !== undefined) return
      locks = await readAdvisoryLocks(tx)
      await afterFastPath()
    })

    const error = await captureError(concurrentFence.admit(pausingTx, grant))
    await tx.query('commit')

    if (error !== undefined) expect(error).toBeInstanceOf(StaleTokenError)
    return { locks, isStale: error instanceof StaleTokenError }
  }

  it('a repeated token takes the same locks as the slow path, and shares them', async () => {
    const grant = await admitNewGrant()
    const fastPathTx = await begin()
    const slowPathTx = await begin()

    await concurrentFence.admit(fastPathTx, grant)
    const lockRowSql = 'select from holdfast_fence where resource = $1 for no key update nowait'
    await expect(fixture.server.sql(lockRowSql, [grant.key])).rejects.toThrow('could not obtain lock')

    // A new fence object does not remember the token, so it takes the slow path.
    await postgresFence({ concurrent: true }).admit(slowPathTx, grant)
    expect(await readAdvisoryLocks(fastPathTx)).toHaveLength(LOCKS_PER_RESOURCE)
    expect(await readAdvisoryLocks(fastPathTx)).toEqual(await readAdvisoryLocks(slowPathTx))
  })

  it('a repeated token locks no other resource, even if the server scans the table', async () => {
    const grant = await admitNewGrant()
    const tx = await begin()
    // Another resource has the same token and claim. The update moves the grant's row behind that one in the table.
    await admitNewGrant()
    await fixture.server.sql('update holdfast_fence set token = token where resource = $1', [grant.key])
    await tx.query('set local enable_indexscan = off; set local enable_bitmapscan = off')

    const statements: string[] = []
    await concurrentFence.admit(
      afterEachStatement(tx, (text) => statements.push(text)),
      grant,
    )

    expect(statements).toHaveLength(2) // the fast path, and the query for the transaction's id
    expect(await readAdvisoryLocks(tx)).toHaveLength(LOCKS_PER_RESOURCE)
  })

  it('with repeated tokens, fence.transaction sets its idle limit, and takes advisory locks for only 64', async () => {
    const pool = fixture.createPool()
    const grants = Array.from({ length: 66 }, () => makeGrant(uniqueName(), 'a'))
    await fence.transaction(pool, grants)

    expect(await fence.transaction(pool, grants, readAdvisoryLocks)).toHaveLength(LOCKS_PER_RESOURCE * 64)

    const showIdleLimit = (tx: pg.PoolClient) => tx.query('show idle_in_transaction_session_timeout')
    const { rows } = await fence.transaction(pool, grants.slice(0, 1), showIdleLimit)
    expect(Object.values(rows[0])).toEqual(['30s'])
  })

  it('a repeated token is rejected outside a transaction, and sets no marks on an unguarded connection', async () => {
    const grant = await admitNewGrant()
    const tx = await begin()

    await expect(concurrentFence.admit(await fixture.connect(), grant)).rejects.toThrow(InvalidArgumentError)

    // Imitates postgres.js behind a wrapper, which the fence cannot guard. A wrapper hides its driver, so the fence
    // recognizes postgres.js by the session's `application_name`. It ignores that name for unwrapped clients.
    const warnings = captureWarnings()
    await tx.query("set local application_name = 'postgres.js'")
    await concurrentFence.admit({ query: tx.query.bind(tx) }, grant)

    expect(await readAdvisoryLocks(tx)).toHaveLength(1) // only the resource lock
    expect(warnings).toEqual([expect.stringContaining('HOLDFAST_UNGUARDED_TRANSACTION')])
  })

  it('admit without concurrent locks exclusively, even after fence.transaction has admitted the token', async () => {
    const grant = makeGrant(uniqueName(), 'a')
    const tx = await begin()
    await fence.transaction(fixture.createPool(), grant)

    await fence.admit(tx, grant)

    expect(await readAdvisoryLocks(tx)).toContainEqual(expect.objectContaining({ mode: 'ExclusiveLock' }))
  })

  it.each([
    { change: 'update holdfast_fence set token = token + 1', isStale: true },
    { change: "update holdfast_fence set claim = 'b'", isStale: true },
    { change: 'update holdfast_fence set token = 1', isStale: false },
    { change: 'delete from holdfast_fence', isStale: false },
  ])(
    'after $change, the fast path takes no lock, and a repeated token is compared with the current row',
    async ({ change, isStale }) => {
      const grant = await admitNewGrant()
      await fixture.server.sql(`${change} where resource = $1`, [grant.key])

      expect(await admitWithPause(grant)).toEqual({ locks: [], isStale })

      // In every case, the row now has at least the grant's token.
      await expect(fence.transaction(fixture.createPool(), { ...grant, token: grant.token - 1 })).rejects.toThrow(
        StaleTokenError,
      )
    },
  )

  // The new holder stores its token first. It commits or rolls back right after the old holder's fast path returns.
  it.each(['commit', 'rollback'])(
    'if a new holder has only the row lock, a repeated token is stale exactly if that holder commits: %s',
    async (endStatement) => {
      const grant = await admitNewGrant()
      const newHolderTx = await begin()
      const { sql, params } = fence.statement(nextGrantAfter(grant))
      await newHolderTx.query(sql, [...params])

      const outcome = await admitWithPause(grant, () => newHolderTx.query(endStatement))

      expect(outcome).toMatchObject({ isStale: endStatement === 'commit' })
    },
  )

  it("a repeated token is rejected if a new holder commits between the fast path's snapshot and its lock", async () => {
    const grant = await admitNewGrant()
    const oldHolderTx = await begin()
    const pausingTx = await begin()

    // The fast path is edited to wait for this test's advisory lock, after its snapshot and before its own locks.
    await pausingTx.query('select pg_advisory_xact_lock(1)')
    const addPause = (text: string) => text.replace(' offset 0', ', pg_advisory_xact_lock(1) offset 0')
    const admitError = captureError(
      concurrentFence.admit({ query: (text, values) => oldHolderTx.query(addPause(text), values) }, grant),
    )
    await waitForLockWaits(1)

    await fence.transaction(fixture.createPool(), nextGrantAfter(grant))
    await pausingTx.query('commit')

    expect(await admitError).toBeInstanceOf(StaleTokenError)
  })

  // 1. An open transaction of the old holder blocks the new holder, whose first wait slice is shortened to 1 ms.
  // 2. Between two slices, the old holder starts another transaction, and runs its fast path.
  // 3. The first transaction commits, and the new holder continues.
  it('a repeated token does not overtake a new holder between two slices of its wait', async () => {
    const grant = await admitNewGrant()
    const oldHolderTx = await begin()
    const newHolderTx = await begin()
    await concurrentFence.admit(oldHolderTx, grant)

    let overtakingAttempt: Promise<unknown> | undefined
    const hookedTx = {
      async query(text: string, values: unknown[]) {
        const result = await newHolderTx.query(text.replace(/(''lock_timeout'', '')\d+/, '$1 1'), values)
        // Each slice is a DO block.
        if (text.startsWith('do ') && overtakingAttempt === undefined) {
          await new Promise((resolve) => {
            overtakingAttempt = admitWithPause(grant, () => oldHolderTx.query('commit').then(resolve))
          })
        }
        return result
      },
    }
    await fence.admit(hookedTx, nextGrantAfter(grant))
    await newHolderTx.query('commit')

    expect(await overtakingAttempt).toEqual({ locks: [], isStale: true })
  })

  it('at REPEATABLE READ, the retry of a rolled back token fails if the old holder commits meanwhile', async () => {
    const grant = await admitNewGrant()
    const rolledBackTx = await begin('repeatable read')
    const oldHolderTx = await begin()
    await concurrentFence.admit(rolledBackTx, nextGrantAfter(grant))
    await rolledBackTx.query('rollback')
    await postgresFence({ concurrent: true }).admit(oldHolderTx, grant)

    // The old holder commits after the retry's first statement, which takes the snapshot.
    const retryTx = afterEachStatement(await begin('repeatable read'), () => oldHolderTx.query('commit'))

    await expect(concurrentFence.admit(retryTx, nextGrantAfter(grant))).rejects.toMatchObject({
      code: SERIALIZATION_FAILURE,
    })
  })

  // A fence object remembers the tokens of 10,000 resources.
  it.each([
    { others: 9_999, statements: 2 },
    { others: 10_000, statements: 3 },
  ])('after $others other resources, a repeated token takes $statements statements', async ({ others, statements }) => {
    const grant = await admitNewGrant()
    const checker = new FenceChecker('holdfast_fence', new LockWaitMonitor())
    const request = {
      grant,
      resource: grant.key,
      isConcurrent: true,
      isOwnTransaction: false,
      responses: NO_RESPONSE_TIMEOUTS,
    }
    checker.rememberAdmission(request, 'shared')
    for (let i = 0; i < others; i++) checker.rememberAdmission({ ...request, resource: String(i) }, 'exclusive')

    const sentStatements: string[] = []
    const hookedTx = afterEachStatement(await begin(), (text) => sentStatements.push(text))
    await checker.run(await guardTransaction(hookedTx), request)

    expect(sentStatements).toHaveLength(statements)
  })
})
