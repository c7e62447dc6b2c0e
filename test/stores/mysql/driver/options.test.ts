// Options with which an application can change how mysql2 returns rows: the store has to work with all of them.
import { Kysely, MysqlDialect } from 'kysely'
import mysql2, { type PoolOptions, type TypeCast } from 'mysql2'
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { fingerprintOf, once, onceInTransaction } from '../../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { requireOldClient } from '../../older-clients.js'
import { acquireOrThrow, HOUR_MS, MysqlFixture, makeAcquireRequest, makeGrant, uniqueName } from '../harness.js'

const PACKET_BYTES = 2 ** 20
const bench = MysqlFixture.forSuite({ args: [`--max-allowed-packet=${PACKET_BYTES}`] })
const oldest = requireOldClient<typeof mysql2>('mysql2')

// A row parser that mysql2 has compiled for an earlier pool can hide the options of the next.
beforeEach(() => {
  for (const driver of [mysql2, oldest]) driver.clearParserCache()
})

const converting =
  (convert: (value: unknown) => unknown): TypeCast =>
  (_, next) =>
    convert(next())
const bytesAsHex = converting((value) => (Buffer.isBuffer(value) ? value.toString('hex') : value))

const casts: Record<string, PoolOptions> = {
  'typeCast of everything to text': { typeCast: (field) => field.string() },
  'typeCast of TINYINT to booleans': { typeCast: (field, next) => (field.type === 'TINY' ? next() === 1 : next()) },
  'typeCast of digits to numbers': {
    typeCast: converting((value) => (/^\d+$/.test(`${value}`) ? Number(value) : value)),
  },
  'typeCast of bytes to hex': { typeCast: bytesAsHex },
  'typeCast with nestTables': { typeCast: bytesAsHex, nestTables: true },
}

const options: Record<string, PoolOptions> = {
  nestTables: { nestTables: true },
  "nestTables: '_'": { nestTables: '_' },
  rowsAsArray: { rowsAsArray: true },
  'typeCast: false': { typeCast: false },
  ...casts,
  namedPlaceholders: { namedPlaceholders: true },
  'big numbers as text': { supportBigNumbers: true, bigNumberStrings: true, decimalNumbers: true, dateStrings: true },
  multipleStatements: { multipleStatements: true },
  'charset: latin1': { charset: 'LATIN1_SWEDISH_CI' },
  jsonStrings: { jsonStrings: true },
  'flags: no FOUND_ROWS': { flags: ['-FOUND_ROWS'] },
  disableEval: { disableEval: true },
  stringifyObjects: { stringifyObjects: true },
  'timezone, no queue': { timezone: '+09:00', waitForConnections: false },
}

const pools = [
  ...Object.entries(options).map(([name, own]) => [name, mysql2, own] as const),
  ...Object.entries(casts).map(([name, own]) => [`the oldest mysql2, ${name}`, oldest, own] as const),
]

describe.each(pools)('%s', (name, driver, own) => {
  it('leases, idempotency records and fences work', async () => {
    const pool = driver.createPool({ uri: `mysql://root@127.0.0.1:${bench.server.port}/test`, ...own }).promise()
    const store = mysqlStore(pool)
    const records = mysqlRecords(pool)
    onTestFinished(() => Promise.all([store.close(), records.close()]).then(() => pool.end()))
    const token = await acquireOrThrow(store, name, 'a')
    expect(await store.acquire(makeAcquireRequest(name, 'b', { queue: { pollMs: HOUR_MS } }))).toMatchObject({
      is: 'held',
      token,
    })
    expect(await store.renew([{ key: name, claim: 'a', ttlMs: HOUR_MS }])).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])
    expect(await store.inspect(name)).toMatchObject({ state: 'held', token, revoked: false, waiters: [{}] })
    const keys = []
    for await (const { key } of store.list({ prefix: name })) keys.push(key)
    expect(keys).toEqual([name])
    await store.withdraw(name, 'b')
    expect(await store.revoke(name)).toMatchObject({ claim: 'a' })
    expect(await store.release(makeGrant(name, 'a'))).toEqual({ is: 'released' })

    const asked = { key: name, fingerprint: fingerprintOf(name) }
    for (const said of ['paid', 'paid twice']) expect(await once(records, asked, async () => said)).toBe('paid')
    expect(await records.inspect(name)).toMatchObject({ state: 'done', end: { text: expect.stringContaining('paid') } })

    const fence = mysqlFence()
    await fence.install(pool)
    const key = `${name} inside`
    const grant = makeGrant(key, 'a', await acquireOrThrow(store, key, 'a'))
    const tx = await pool.getConnection()
    await tx.beginTransaction()
    await fence.admit(tx, grant)
    await fence.admit(tx, grant)
    await expect(fence.admit(tx, { ...grant, token: 1 })).rejects.toMatchObject({
      resource: key,
      admitted: grant.token,
    })
    await fence.whileHeld(tx, grant)
    const run = async () => 'paid inside'
    expect(await onceInTransaction(tx, records, { ...asked, key }, run)).toBe('paid inside')
    expect(await onceInTransaction(tx, records, asked, run)).toBe('paid')
    await tx.commit()
    tx.release()
    expect(await records.inspect(key)).toMatchObject({ state: 'done', attempt: 1 })
  })
})

const ormOn = (own: PoolOptions) => new Kysely({ dialect: new MysqlDialect({ pool: bench.createPool(own).pool }) })

// An ORM itself needs flat rows.
it.each(Object.entries(casts).filter(([, own]) => !own.nestTables))(
  'an ORM whose pool has a %s replays an outcome, and its fence names the stale resource',
  async (_, own) => {
    const [orm, records, fence, key] = [ormOn(own), mysqlRecords(bench.sharedPool), mysqlFence(), uniqueName('é')]
    await Promise.all([fence.install(orm), records.install()])
    const pay = (token: number, result: string) =>
      orm.transaction().execute(async (tx) => {
        await fence.admit(tx, makeGrant(key, 'a', token))
        return onceInTransaction(tx, records, { key, fingerprint: 'abcdefghi123456789' }, () => result)
      })
    expect([await pay(2, 'payé'), await pay(2, 'twice')]).toEqual(['payé', 'payé'])
    await expect(pay(1, 'stale')).rejects.toMatchObject({ resource: key, token: 1, admitted: 2 })
  },
)

it('a transaction replays an outcome whose hex digits would exceed max_allowed_packet', async () => {
  const [records, asked] = [mysqlRecords(bench.sharedPool), { key: uniqueName(), fingerprint: 'f' }]
  const long = await once(records, asked, () => 'é'.repeat(PACKET_BYTES / 4))
  const replay = await ormOn({})
    .transaction()
    .execute((tx) => onceInTransaction(tx, records, asked, () => 'twice'))
  expect(replay === long).toBe(true)
})

it("a pool's typeCast function converts the application's rows, and sees none of the store's", async () => {
  const typeCast = vi.fn((_: unknown, next: () => unknown) => `cast ${next()}`)
  const pool = bench.createPool({ typeCast })
  await acquireOrThrow(bench.createStore({}, pool), uniqueName(), 'a')
  expect((await pool.query('SELECT 1 AS n'))[0]).toEqual([{ n: 'cast 1' }])
  expect(typeCast).toHaveBeenCalledOnce()
})

it('on a pool without a typeCast function, the statements of a lock have none either', async () => {
  const pool = bench.createPool({ connectionLimit: 1 })
  const only = await pool.getConnection()
  const execute = vi.spyOn(only.connection, 'execute')
  only.release()
  await acquireOrThrow(bench.createStore({}, pool), uniqueName(), 'a')
  expect(execute.mock.lastCall?.[0]).toMatchObject({ typeCast: true })
})
