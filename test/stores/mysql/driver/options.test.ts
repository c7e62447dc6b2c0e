// Options with which an application can change how mysql2 returns rows: the store has to work with all of them.
import type { PoolOptions } from 'mysql2'
import { describe, expect, it } from 'vitest'
import { fingerprintOf, once, onceInTransaction } from '../../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { Bench, granted, grantOf, HOUR_MS, request } from '../harness.js'

const bench = Bench.here()

const options: Record<string, PoolOptions> = {
  nestTables: { nestTables: true },
  "nestTables: '_'": { nestTables: '_' },
  rowsAsArray: { rowsAsArray: true },
  'typeCast: false': { typeCast: false },
  'typeCast: own': { typeCast: (field) => field.string() },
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

describe.each(Object.entries(options))('%s', (name, own) => {
  it('leases, idempotency records and fences work', async () => {
    const pool = bench.pool(own)
    const store = mysqlStore(pool)
    const token = await granted(store, name, 'a')
    expect(await store.acquire(request(name, 'b', { queue: { pollMs: HOUR_MS } }))).toMatchObject({ is: 'held', token })
    expect(await store.renew([{ key: name, claim: 'a', ttlMs: HOUR_MS }])).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])
    expect(await store.inspect(name)).toMatchObject({ state: 'held', token, revoked: false, waiters: [{}] })
    const keys = []
    for await (const { key } of store.list({ prefix: name })) keys.push(key)
    expect(keys).toEqual([name])
    await store.withdraw(name, 'b')
    expect(await store.revoke(name)).toMatchObject({ claim: 'a' })
    expect(await store.release(grantOf(name, 'a'))).toEqual({ is: 'released' })

    const records = mysqlRecords(pool)
    const asked = { key: name, fingerprint: fingerprintOf(name) }
    for (const said of ['paid', 'paid twice']) expect(await once(records, asked, async () => said)).toBe('paid')
    expect(await records.inspect(name)).toMatchObject({ state: 'done', end: { text: expect.stringContaining('paid') } })

    const fence = mysqlFence()
    await fence.install(pool)
    const key = `${name} inside`
    const grant = grantOf(key, 'a', await granted(store, key, 'a'))
    const tx = await pool.getConnection()
    await tx.beginTransaction()
    await fence.admit(tx, grant)
    await fence.admit(tx, grant)
    await fence.whileHeld(tx, grant)
    const run = async () => 'paid inside'
    expect(await onceInTransaction(tx, records, { ...asked, key }, run)).toBe('paid inside')
    await tx.commit()
    tx.release()
    expect(await records.inspect(key)).toMatchObject({ state: 'done', attempt: 1 })
  })
})
