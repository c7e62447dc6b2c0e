// What a `save` may do with its client of pg, and what happens to that client after a failure.
import knex from 'knex'
import type pg from 'pg'
import { expect, it } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { deferred } from '../../../../src/core/deferred.js'
import { postgresJournal } from '../../../../src/stores/postgres/index.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { waitUntil } from '../../../servers/waiting.js'
import { uniqueName } from '../harness.js'

/** `insert` stores the value of this call. `call` counts from 1. */
type Save = (tx: pg.PoolClient, insert: string, call: number) => Promise<unknown>

const failFirst = async (call: number) => call > 1 || Promise.reject(new Error('a passing failure'))

/** Sets the values 1 and 2, waits until each has left the journal, and returns the stored values. */
async function savedBy(pool: pg.Pool, save: Save): Promise<number[]> {
  const table = uniqueName('saved')
  await pool.query(`create table ${table} (value int)`)
  let calls = 0
  const writeBehind = postgresJournal<number, number, pg.Pool>(pool, {
    everyMs: 10,
    save: (tx, [entry]) => save(tx, `insert into ${table} values (${entry?.[1]})`, ++calls),
  })
  const cache = createCache({ onEvent() {} })
  const values = cache.namespace(table, { load: (_: number) => 0, writeBehind })
  const unsaved = () => pool.query('select from holdfast_journal where namespace = $1', [table])
  for (const value of [1, 2]) {
    await values.set(value, value)
    await waitUntil('the save', async () => (await unsaved()).rowCount === 0)
  }
  await cache.close()
  return (await pool.query(`select value from ${table} order by value`)).rows.map(({ value }) => value)
}

/** `newPool` opens a pool of one connection. */
export function defineBorrowedClientTests(newPool: () => pg.Pool): void {
  it.each([1, 2, 3])('a value is stored once if a branch of a failed save writes after %i reads', async (reads) => {
    async function branch(tx: pg.PoolClient, insert: string) {
      for (let i = 0; i < reads; i++) await tx.query('select 1')
      await tx.query(insert)
    }
    const save: Save = (tx, insert, call) => Promise.all([branch(tx, insert), failFirst(call)])
    expect(await savedBy(newPool(), save)).toEqual([1, 2])
  })

  it('a late statement of Knex cannot join the retry of a failed save', async () => {
    const retry = deferred()
    let late: Promise<unknown> | undefined
    const save: Save = async (tx, insert, call) => {
      late ??= retry.promise.then(() => knex({ client: 'pg' }).raw(insert).connection(tx)).catch(() => 'rejected')
      await failFirst(call)
      retry.resolve()
      await late
      await tx.query(insert)
    }
    expect([await savedBy(newPool(), save), await late]).toEqual([[1, 2], 'rejected'])
  })

  it('successful saves get the same client, so that they can remember its setup', async () => {
    const clients = new Set<unknown>()
    await savedBy(newPool(), async (tx) => clients.add(tx))
    expect(clients.size).toBe(1)
  })

  it('a statement that a successful save did not await is stored', async () => {
    const save: Save = async (tx, insert) => void tx.query('select 1').then(() => tx.query(insert))
    expect(await savedBy(newPool(), save)).toEqual([1, 2])
  })

  it('a failed save leaves no open transaction in a wrapped pool that never closes a connection', async () => {
    const notices: unknown[] = []
    const pool = newPool().on('connect', (client) => client.on('notice', ({ code }) => notices.push(code)))
    async function connect() {
      const client = await pool.connect()
      const { release } = client
      return Object.assign(client, { release: () => release() })
    }
    const wrapped = { connect, query: pool.query.bind(pool) } as pg.Pool
    expect(await savedBy(wrapped, (tx, insert, call) => failFirst(call).then(() => tx.query(insert)))).toEqual([1, 2])
    expect(notices).not.toContain('25001') // a begin inside a transaction
  })

  it('a save works on a wrapped connection that cannot remove a listener', async () => {
    const pool = newPool().on('connect', (client) => Object.assign(client, { off: undefined }))
    const clients = new Set<pg.PoolClient>()
    await savedBy(pool, async (tx) => clients.add(tx))
    expect([...clients].map((client) => client.listenerCount('notice'))).toEqual([0])
  })

  it('a save that fails after its own transaction loses its value, and causes a warning', async () => {
    const printed = captureWarnings()
    const save: Save = async (tx, insert, call) => {
      await tx.query('begin; commit')
      await failFirst(call)
      await tx.query(insert)
    }
    expect(await savedBy(newPool(), save)).toEqual([2])
    expect(printed).toContainEqual(expect.stringMatching(/^HOLDFAST_UNGUARDED_TRANSACTION: .*postgresJournal/))
  })
}
