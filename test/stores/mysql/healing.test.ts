// A migration tool drops or empties Holdfast's tables in MySQL. The next call repairs them and reports the loss.
import type { RowDataPacket } from 'mysql2/promise'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import { diagnoseMysql } from '../../../src/cli/stores/mysql/doctor.js'
import { systemClock } from '../../../src/core/clock.js'
import { once, onceInTransaction } from '../../../src/idempotency/index.js'
import { mysqlChanges, mysqlFence, mysqlRecords } from '../../../src/stores/mysql/index.js'
import { createLenientClock } from '../shared/sql/timing.js'
import { acquireOrThrow, HOUR_MS, MysqlFixture, makeAcquireRequest, makeGrant, uniqueName } from './harness.js'

const bench = MysqlFixture.forSuite()
const SUFFIXES = ['', '_waiter', '_waiter_limit', '_holder', '_ended', '_meta']
const POLL = { timeout: 15_000 }

let repairs: string[] = []
beforeEach(() => {
  repairs = []
  vi.spyOn(process, 'emitWarning').mockImplementation((message, options: unknown) => {
    if ((options as { code?: string }).code === 'HOLDFAST_TABLES_REPAIRED') repairs.push(String(message))
  })
})
afterEach(() => {
  vi.restoreAllMocks()
})

/** Warnings are limited for each clock, so a clock of its own stands for a new process. */
const newProcess = () => ({ clock: Object.create(systemClock) as typeof systemClock })
const sql = async (text: string) => (await bench.sharedPool.query<RowDataPacket[]>(text))[0]
const each = (verb: string, table: string, suffixes: string[]) =>
  Promise.all(suffixes.map((suffix) => sql(`${verb} TABLE ${table}${suffix}`)))
const permanent = (command: string) => ({ permanent: true, message: expect.stringContaining(command) })

/** Installs the tables of a store, and returns a token that it has granted. */
async function installed(table: string): Promise<number> {
  const store = bench.createStore({ table, clock: createLenientClock() })
  const token = await acquireOrThrow(store, 'held', 'a')
  await store.close()
  return token
}

describe('the tables of leases in MySQL', () => {
  it('are installed without a warning by several processes at once', async () => {
    const table = uniqueName('leases')
    await Promise.all(
      ['a', 'b', 'c', 'd'].map((key) => acquireOrThrow(bench.createStore({ table }, bench.createPool()), key, 'a')),
    )
    expect(repairs).toEqual([])
  })

  it.each([
    ['DROP', SUFFIXES],
    ['TRUNCATE', SUFFIXES],
    ['TRUNCATE', ['_meta']],
    ...SUFFIXES.map((suffix): [string, string[]] => ['DROP', [suffix]]),
  ])('are repaired by the first acquire of a new process after %s of %j', async (verb, suffixes) => {
    const table = uniqueName('leases')
    const before = await installed(table)
    await each(verb, table, suffixes)
    expect(await acquireOrThrow(bench.createStore({ table, ...newProcess() }), 'new', 'b')).toBeGreaterThan(before)
    await expect.poll(() => repairs, POLL).toEqual([expect.stringContaining(`${table}${suffixes.at(-1)}`)])
    for (const suffix of SUFFIXES) await sql(`SELECT 1 FROM ${table}${suffix}`)
    expect(await sql(`SELECT version FROM ${table}_meta`)).toEqual([{ version: 2 }])
  })

  it.each(['DROP', 'TRUNCATE'])('tell a holder at its next renewal that %s took its lease', async (verb) => {
    const table = uniqueName('leases')
    const store = bench.createStore({ table, ...newProcess() })
    await acquireOrThrow(store, 'held', 'a')
    await store.prune()
    await each(verb, table, SUFFIXES)
    expect(await store.renew([{ key: 'held', claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'lost' }])
    await acquireOrThrow(store, 'held', 'b')
    await expect.poll(() => repairs.length, POLL).toBeGreaterThan(0)
  })

  it.each(['DROP', 'TRUNCATE'])('fail for good after %s with migrate: false, and doctor says so', async (verb) => {
    const table = uniqueName('leases')
    await installed(table)
    await each(verb, table, SUFFIXES)
    const store = bench.createStore({ table, migrate: false })
    await expect(store.acquire(makeAcquireRequest('key', 'a'))).rejects.toMatchObject(
      permanent('holdfast schema mysql'),
    )
    expect(await diagnoseMysql(bench.sharedPool, bench.createStore({ table }), { table })).toContainEqual(
      expect.objectContaining({ what: 'tables', level: 'problem', read: expect.stringContaining(`${table}_meta`) }),
    )
    expect(repairs).toEqual([])
  })
})

describe('the table of records in MySQL', () => {
  const options = { key: 'order', fingerprint: 'same' }

  it('is repaired by once in a new process, and not with migrate: false', async () => {
    const table = uniqueName('records')
    const first = mysqlRecords(bench.sharedPool, { table, clock: createLenientClock() })
    await once(first, options, () => 'first')
    await first.close()
    expect(repairs).toEqual([])
    await sql(`DROP TABLE ${table}`)
    await expect(mysqlRecords(bench.sharedPool, { table, migrate: false }).inspect('order')).rejects.toMatchObject(
      permanent('holdfast schema mysql --records'),
    )
    expect(await once(mysqlRecords(bench.sharedPool, { table, ...newProcess() }), options, () => 'again')).toBe('again')
    expect(repairs).toEqual([expect.stringContaining(table)])
  })

  it('is repaired by onceInTransaction through the pool, without a commit of the transaction', async () => {
    const table = uniqueName('records')
    const records = mysqlRecords(bench.sharedPool, { table, ...newProcess() })
    await records.install()
    await sql(`DROP TABLE ${table}`)
    await sql('CREATE TABLE payment (n INT)')
    const tx = await bench.sharedPool.getConnection()
    await tx.beginTransaction()
    await tx.query('INSERT INTO payment VALUES (1)')
    expect(await onceInTransaction(tx, records, options, async () => 'done')).toBe('done')
    await tx.rollback()
    tx.release()
    expect([await sql('SELECT * FROM payment'), await sql(`SELECT * FROM ${table}`)]).toEqual([[], []])
    expect(repairs).toHaveLength(1)
  })
})

describe('the table of a fence in MySQL', () => {
  it('is repaired by fence.transaction in a new process, and never within a transaction of the application', async () => {
    const table = uniqueName('fence')
    await mysqlFence({ table }).transaction(bench.sharedPool, makeGrant('key', 'a'))
    expect(repairs).toEqual([])
    await sql(`DROP TABLE ${table}`)
    const tx = await bench.sharedPool.getConnection()
    await tx.beginTransaction()
    await expect(mysqlFence({ table }).admit(tx, makeGrant('key', 'a'))).rejects.toMatchObject(
      permanent('holdfast schema mysql --fence'),
    )
    await tx.rollback()
    tx.release()
    expect(await sql(`SHOW TABLES LIKE '${table}'`)).toEqual([])
    await mysqlFence({ table }).transaction(bench.sharedPool, makeGrant('key', 'a'))
    expect(repairs).toEqual([expect.stringContaining(table)])
  })
})

describe('the tables of a change log in MySQL', () => {
  it.each([
    ['DROP', ['']],
    ['DROP', ['_log']],
    ['TRUNCATE', ['', '_log']],
  ])('are repaired after %s of %j, while writes go on and no change is missed', async (verb, suffixes) => {
    const [table, users] = [uniqueName('changes'), uniqueName('users')]
    await sql(`CREATE TABLE ${users} (id INT, age INT)`)
    await sql(`INSERT INTO ${users} VALUES (1, 0)`)
    const cache = createCache()
    const load = async () => Number((await sql(`SELECT age FROM ${users}`))[0]?.age)
    const ages = cache.namespace('ages', { load, ttlMs: HOUR_MS })
    await cache.follow(mysqlChanges(bench.sharedPool, { table }), { [users]: () => ages.invalidate(1) })
    const age = () => ages.get(1)
    expect([await age(), repairs]).toEqual([0, []])
    await each(verb, table, suffixes)
    for (const next of [1, 2]) {
      await sql(`UPDATE ${users} SET age = ${next}`)
      await expect.poll(age, POLL).toBe(next)
    }
    await expect.poll(() => repairs, POLL).toEqual([expect.stringContaining(table)])
    await cache.close()
  })
})
