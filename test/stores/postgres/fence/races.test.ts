// The locks of a contended check. Without one of them, a check would poll the server, lose its turn, or miss its blocker.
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

const bench = PostgresFixture.forSuite()

/** Each call has a new fence, which remembers no token. On a slow machine, it may report its wait. */
const admit = (tx: PostgresTransaction, grant: Grant, options: object = {}) =>
  postgresFence({ onEvent() {}, ...options }).admit(tx, grant)

/** The fence has stored the token of `old`. */
async function grants(): Promise<{ old: Grant; next: Grant }> {
  const old = makeGrant(uniqueName(), 'old', 1)
  await postgresFence().transaction(bench.createPool(), old)
  return { old, next: makeGrant(old.key, 'next', 2) }
}

async function admitted(grant: Grant, concurrent = false): Promise<pg.PoolClient> {
  const tx = await beginTransaction(bench)
  await admit(tx, grant, { concurrent })
  return tx
}

/** A transaction of `fence.statement`, which takes no advisory lock. */
function withRowLock(grant: Grant): Promise<pg.PoolClient> {
  const { sql, params } = postgresFence().statement(grant)
  return beginTransaction(bench, sql, params)
}

describe.each([
  { name: 'an exclusive check', concurrent: false, lock: 'advisory ExclusiveLock' },
  { name: 'a concurrent check', concurrent: true, lock: 'advisory ShareLock' },
])('$name', ({ concurrent, lock }) => {
  it('behind admit, a check queues for the advisory lock, which is granted in order', async () => {
    const { old } = await grants()
    const blocker = await admitted(old)
    const admitting = admitted(old, concurrent)
    expect(await waitUntilBlocked(bench, admitting)).toEqual([lock])
    await blocker.query('commit')
    await admitting
  })

  it('behind fence.statement with a repeated token, a check waits for the row and reports its blocker', async () => {
    const { old } = await grants()
    const [blocker, events] = [await withRowLock(old), [] as FenceEvent[]]
    const { pid } = (await blocker.query('select pg_backend_pid() as pid')).rows[0]
    const options = { concurrent, onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: 1 }
    const admitting = admit(await beginTransaction(bench), old, options)
    expect(await waitUntilBlocked(bench, admitting)).toEqual(['transactionid ShareLock'])
    await waitUntil('a report that names the blocker', () =>
      events.some((event) => event.type === 'fence-blocked' && event.connections.includes(pid)),
    )
    await blocker.query('commit')
    await admitting
  })
})

it('if its blocker commits just after the fast path, a check still makes later ones queue in order', async () => {
  const { old, next } = await grants()
  const [blocker, tx] = [await admitted(old), await beginTransaction(bench)]
  await admit({ query: (text, values) => tx.query(text, values).finally(() => blocker.query('commit')) }, old)
  const later = admitted(next)
  expect(await waitUntilBlocked(bench, later)).toEqual(['advisory ExclusiveLock'])
  await tx.query('commit')
  await later
})

it('behind a waiting new holder, a check with the old token waits on the server and is then rejected', async () => {
  const { old, next } = await grants()
  const blocker = await admitted(old, true)
  const taking = admitted(next)
  await waitUntilBlocked(bench, taking)
  const late = captureError(admitted(old, true))
  await waitUntilBlocked(bench, late, 2)
  await blocker.query('commit')
  await (await taking).query('commit')
  expect(await late).toBeInstanceOf(StaleTokenError)
})

it('a check with the old token does not pass a new holder that pauses between two slices of its wait', async () => {
  const { old, next } = await grants()
  const [blocker, tx] = [await admitted(old, true), await beginTransaction(bench)]
  let late: Promise<unknown> | undefined
  async function query(text: string, values?: unknown[]) {
    const result = await tx.query(text, values)
    // A slice has timed out, so the new holder has left the server's queue. Only the gate stops the old token.
    if (text.startsWith('do ') && late === undefined) {
      late = captureError(admitted(old, true))
      await waitUntilBlocked(bench, late)
      await blocker.query('commit')
    }
    return result
  }
  await admit({ query }, next)
  await tx.query('commit')
  expect(await late).toBeInstanceOf(StaleTokenError)
})

it('behind a shared row lock of Holdfast 0.3.0, a new holder waits on the server', async () => {
  const { old, next } = await grants()
  // If the blocker changed the row, the check would already wait at its insert.
  const blocker = await beginTransaction(bench, 'select from holdfast_fence where resource = $1 for share', [old.key])
  const taking = admitted(next)
  expect(await waitUntilBlocked(bench, taking)).toEqual(['transactionid ShareLock'])
  await blocker.query('commit')
  await taking
})

it('without PL/pgSQL, a concurrent check is rejected if a new holder with only the row lock commits first', async () => {
  const { old, next } = await grants()
  await bench.server.sql(
    'revoke usage on language plpgsql from public; create role plain; grant all on holdfast_fence to plain',
  )
  const [blocker, tx] = [await withRowLock(next), await beginTransaction(bench, 'set local role plain')]
  await expect(commitOnceBlocked(bench, blocker, admit(tx, old, { concurrent: true }))).rejects.toThrow(StaleTokenError)
})

it('with postgres.js 3, the guard rejects a new transaction that a commit just ahead of it ends', async () => {
  const sql = postgres(bench.server.url, { max: 1, onnotice() {} })
  onTestFinished(() => sql.end({ timeout: 1 }))
  const ended = sql.begin((tx) => Promise.all([tx.unsafe('commit').execute(), guardNewTransaction(tx as never)]))
  await expect(ended).rejects.toThrow('transaction')
})
