// The journal lends a pg connection to the application's `save`. These tests cover what `save` may do with that
// connection, and that the statements of a failed `save` cannot store a value twice.
import knex from 'knex'
import type pg from 'pg'
import { expect, it } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { deferred } from '../../../../src/core/deferred.js'
import { postgresFence, postgresJournal } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { makeGrant, uniqueName } from '../harness.js'

/** `insertSql` stores the value of this call. `callNumber` counts from 1. */
type Save = (tx: pg.PoolClient, insertSql: string, callNumber: number) => Promise<unknown>

const failIfFirstCall = async (callNumber: number) => callNumber > 1 || Promise.reject(new Error('a passing failure'))

/** Sets the values 1 and 2, waits until each has left the journal, and returns the stored values. */
async function saveTwoValues(pool: pg.Pool, save: Save): Promise<number[]> {
  const table = uniqueName('saved')
  await pool.query(`create table ${table} (value int)`)
  let callCount = 0
  const writeBehind = postgresJournal<number, number, pg.Pool>(pool, {
    everyMs: 10,
    save: (tx, [entry]) => save(tx, `insert into ${table} values (${entry?.[1]})`, ++callCount),
  })
  const cache = createCache()
  const values = cache.namespace(table, { load: (_: number) => 0, writeBehind })

  const selectUnsaved = () => pool.query('select from holdfast_journal where namespace = $1', [table])
  for (const value of [1, 2]) {
    await values.set(value, value)
    await waitUntil('the save', async () => (await selectUnsaved()).rowCount === 0)
  }
  await cache.close()

  return (await pool.query(`select value from ${table} order by value`)).rows.map(({ value }) => value)
}

/** `createPool` must open a pool of one connection. */
export function defineBorrowedClientTests(createPool: () => pg.Pool): void {
  // `Promise.all` rejects while the other branch keeps running. The reads vary when its insert meets the rollback.
  it.each([1, 2, 3])('a value is stored once if a branch of a failed save writes after %i reads', async (readCount) => {
    async function readThenInsert(tx: pg.PoolClient, insertSql: string) {
      for (let i = 0; i < readCount; i++) await tx.query('select 1')
      await tx.query(insertSql)
    }
    const save: Save = (tx, insertSql, callNumber) =>
      Promise.all([readThenInsert(tx, insertSql), failIfFirstCall(callNumber)])

    expect(await saveTwoValues(createPool(), save)).toEqual([1, 2])
  })

  it('a late Knex statement of a failed save is rejected, and does not join the retry', async () => {
    // The first call leaves an insert behind, which is sent on its `tx` once the retry has started.
    const retryStarted = deferred()
    let lateInsert: Promise<unknown> | undefined
    const save: Save = async (tx, insertSql, callNumber) => {
      lateInsert ??= retryStarted.promise
        .then(() => knex({ client: 'pg' }).raw(insertSql).connection(tx))
        .catch(() => 'rejected')
      await failIfFirstCall(callNumber)

      retryStarted.resolve()
      await lateInsert
      await tx.query(insertSql)
    }

    expect(await saveTwoValues(createPool(), save)).toEqual([1, 2])
    expect(await lateInsert).toBe('rejected')
  })

  it('successful saves get the same client object, so that they can remember its setup', async () => {
    const clients = new Set<unknown>()

    await saveTwoValues(createPool(), async (tx) => clients.add(tx))

    expect(clients.size).toBe(1)
  })

  it('an insert that a successful save did not await is stored', async () => {
    const save: Save = async (tx, insertSql) => void tx.query('select 1').then(() => tx.query(insertSql))

    expect(await saveTwoValues(createPool(), save)).toEqual([1, 2])
  })

  it('a failed save leaves no open transaction in a wrapped pool that never closes a connection', async () => {
    const noticeCodes: unknown[] = []
    const pool = createPool().on('connect', (client) => client.on('notice', ({ code }) => noticeCodes.push(code)))
    // The wrapper drops the argument of `release(true)`, with which the journal would close the connection.
    async function connect() {
      const client = await pool.connect()
      const { release } = client
      return Object.assign(client, { release: () => release() })
    }
    const wrappedPool = { connect, query: pool.query.bind(pool) } as pg.Pool
    const save: Save = (tx, insertSql, callNumber) => failIfFirstCall(callNumber).then(() => tx.query(insertSql))

    expect(await saveTwoValues(wrappedPool, save)).toEqual([1, 2])
    expect(noticeCodes).not.toContain('25001') // a BEGIN inside a transaction
  })

  it('a save that fails after its own begin and commit stores its value once', async () => {
    const save: Save = async (tx, insertSql, callNumber) => {
      for (const sql of ['begin', insertSql, 'commit']) await tx.query(sql)
      await failIfFirstCall(callNumber)
    }

    expect(await saveTwoValues(createPool(), save)).toEqual([1, 2])
  })

  it('a save that rolls back its own transaction undoes only the writes in it', async () => {
    const save: Save = async (tx, insertSql) => {
      for (const sql of [insertSql, 'begin', insertSql, 'rollback']) await tx.query(sql)
    }

    expect(await saveTwoValues(createPool(), save)).toEqual([1, 2])
  })

  it('a save that calls admit commits, although both guards replace the query method', async () => {
    const [pool, fence] = [createPool(), postgresFence({ table: uniqueName('fence') })]
    await fence.install(pool)
    const save: Save = (tx, insertSql) => fence.admit(tx, makeGrant('saves', 'a')).then(() => tx.query(insertSql))

    expect(await saveTwoValues(pool, save)).toEqual([1, 2])
  })

  it('a save leaves no replaced query method on its connection', async () => {
    const clients = new Set<pg.PoolClient>()

    await saveTwoValues(createPool(), async (tx) => clients.add(tx))

    expect([...clients].map((client) => Object.hasOwn(client, 'query'))).toEqual([false])
  })
}
