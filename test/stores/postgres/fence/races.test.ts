// The locks that a contended check of the fence takes. Without one of them, a check would poll the server, lose its
// turn, or miss its blocker. src/stores/postgres/fence/locks-sql.ts explains each lock.
//
// Most tests force their order of events with a blocker: an open transaction that commits only after `pg_locks` shows
// that the check is waiting.
import type pg from 'pg'
import postgres from 'postgres'
import { describe, expect, it, onTestFinished } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { IDLE_LIMIT_OPTION } from '../../../../src/fence/wait-monitor.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { guardNewTransaction } from '../../../../src/stores/postgres/driver/postgres-js-guard.js'
import { type FenceEvent, type PostgresTransaction, postgresFence } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { beginTransaction, commitOnceBlocked, waitUntilBlocked } from '../blocking.js'
import { captureError, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

/** `pg_locks` shows a wait for a row as a wait for the transaction that has locked it. */
const ROW_LOCK_WAIT = 'transactionid ShareLock'

const fixture = PostgresFixture.forSuite()

/** Each call has a new fence, which remembers no token. On a slow machine, it may report its wait. */
const admit = (tx: PostgresTransaction, grant: Grant, options: object = {}) => postgresFence(options).admit(tx, grant)

/** Returns two grants for a new key. The fence has already stored the token of `oldGrant`. */
async function setUpGrants(): Promise<{ oldGrant: Grant; newGrant: Grant }> {
  const oldGrant = makeGrant(uniqueName(), 'old', 1)
  await postgresFence().transaction(fixture.createPool(), oldGrant)
  return { oldGrant, newGrant: makeGrant(oldGrant.key, 'next', 2) }
}

/** Resolves with the open transaction once the grant is admitted. */
async function beginAndAdmit(grant: Grant, { concurrent = false } = {}): Promise<pg.PoolClient> {
  const tx = await beginTransaction(fixture)
  await admit(tx, grant, { concurrent })
  return tx
}

/** Opens a transaction with `fence.statement`, which takes no advisory lock. */
function beginWithRowLock(grant: Grant): Promise<pg.PoolClient> {
  const { sql, params } = postgresFence().statement(grant)
  return beginTransaction(fixture, sql, params)
}

describe.each([
  { name: 'an exclusive check', concurrent: false, awaitedLock: 'advisory ExclusiveLock' },
  { name: 'a concurrent check', concurrent: true, awaitedLock: 'advisory ShareLock' },
])('$name', ({ concurrent, awaitedLock }) => {
  it('behind admit, a check queues for the advisory lock, which Postgres grants in order', async () => {
    const { oldGrant } = await setUpGrants()
    const blocker = await beginAndAdmit(oldGrant)

    const admitting = beginAndAdmit(oldGrant, { concurrent })

    expect(await waitUntilBlocked(fixture, admitting)).toEqual([awaitedLock])
    await blocker.query('commit')
    await admitting
  })

  it('behind fence.statement with a repeated token, a check waits for the row and reports its blocker', async () => {
    const { oldGrant } = await setUpGrants()
    const blocker = await beginWithRowLock(oldGrant)
    const events: FenceEvent[] = []
    const { pid: blockerPid } = (await blocker.query('select pg_backend_pid() as pid')).rows[0]
    const options = { concurrent, onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: 1 }

    const admitting = admit(await beginTransaction(fixture), oldGrant, options)

    expect(await waitUntilBlocked(fixture, admitting)).toEqual([ROW_LOCK_WAIT])
    await waitUntil('a report that names the blocker', () =>
      events.some((event) => event.type === 'fence-blocked' && event.connections.includes(blockerPid)),
    )
    await blocker.query('commit')
    await admitting
  })
})

it('if its blocker commits just after the fast path has failed, a check still takes the advisory lock', async () => {
  const { oldGrant, newGrant } = await setUpGrants()
  const blocker = await beginAndAdmit(oldGrant)
  const tx = await beginTransaction(fixture)

  // The blocker commits right after the check's first statement, which is the fast path.
  await admit({ query: (text, values) => tx.query(text, values).finally(() => blocker.query('commit')) }, oldGrant)

  const laterCheck = beginAndAdmit(newGrant)
  expect(await waitUntilBlocked(fixture, laterCheck)).toEqual(['advisory ExclusiveLock'])
  await tx.query('commit')
  await laterCheck
})

it('behind a waiting new holder, a check with the old token waits on the server and is then rejected', async () => {
  const { oldGrant, newGrant } = await setUpGrants()
  const blocker = await beginAndAdmit(oldGrant, { concurrent: true })
  const newHolderTx = beginAndAdmit(newGrant)
  await waitUntilBlocked(fixture, newHolderTx)

  // This check could share the blocker's locks, but has to queue as the second waiter.
  const staleCheckError = captureError(beginAndAdmit(oldGrant, { concurrent: true }))
  await waitUntilBlocked(fixture, staleCheckError, 2)
  await blocker.query('commit')
  await (await newHolderTx).query('commit')

  expect(await staleCheckError).toBeInstanceOf(StaleTokenError)
})

it('a check with the old token does not overtake a new holder that pauses between two slices of its wait', async () => {
  const { oldGrant, newGrant } = await setUpGrants()
  const blocker = await beginAndAdmit(oldGrant, { concurrent: true })
  const newHolderTx = await beginTransaction(fixture)

  let staleCheckError: Promise<unknown> | undefined
  async function queryAndPauseAfterFirstSlice(text: string, values?: unknown[]) {
    const result = await newHolderTx.query(text, values)
    // Each slice is a DO block. The first has timed out, so the new holder has left the server's queue. Only its lock
    // on the old token's gate stops the stale check now.
    if (text.startsWith('do ') && staleCheckError === undefined) {
      staleCheckError = captureError(beginAndAdmit(oldGrant, { concurrent: true }))
      await waitUntilBlocked(fixture, staleCheckError)
      await blocker.query('commit')
    }
    return result
  }
  await admit({ query: queryAndPauseAfterFirstSlice }, newGrant)
  await newHolderTx.query('commit')

  expect(await staleCheckError).toBeInstanceOf(StaleTokenError)
})

it('behind a bare shared row lock, a new holder waits on the server', async () => {
  const { oldGrant, newGrant } = await setUpGrants()
  // If the blocker changed the row, the check would already wait at its insert.
  const shareRowSql = 'select from holdfast_fence where resource = $1 for share'
  const blocker = await beginTransaction(fixture, shareRowSql, [oldGrant.key])

  const newHolderTx = beginAndAdmit(newGrant)

  expect(await waitUntilBlocked(fixture, newHolderTx)).toEqual([ROW_LOCK_WAIT])
  await blocker.query('commit')
  await newHolderTx
})

it('without PL/pgSQL, a concurrent check rejects if a new holder with only the row lock commits first', async () => {
  const { oldGrant, newGrant } = await setUpGrants()
  // This role cannot run the DO block that waits, so it waits in the statement that compares the tokens.
  await fixture.server.sql(
    'revoke usage on language plpgsql from public; create role plain; grant all on holdfast_fence to plain',
  )
  const blocker = await beginWithRowLock(newGrant)
  const tx = await beginTransaction(fixture, 'set local role plain')

  const admitting = admit(tx, oldGrant, { concurrent: true })

  await expect(commitOnceBlocked(fixture, blocker, admitting)).rejects.toThrow(StaleTokenError)
})

it('with postgres.js 3, the guard rejects a new transaction if a commit is pipelined just ahead of it', async () => {
  const sql = postgres(fixture.server.url, { max: 1, onnotice() {} })
  onTestFinished(() => sql.end({ timeout: 1 }))

  const transaction = sql.begin((tx) => Promise.all([tx.unsafe('commit').execute(), guardNewTransaction(tx as never)]))

  await expect(transaction).rejects.toThrow('transaction')
})
