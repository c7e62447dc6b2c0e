// After a failover the address leads to the new primary, but the pool still has connections to the old one, which is
// read-only.
import mysql, { type PoolOptions } from 'mysql2'
import { createPool, type Pool } from 'mysql2/promise'
import { describe, expect, it, onTestFinished } from 'vitest'
import { once } from '../../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK } from '../../../fence/prune-cases.js'
import { acquireOrThrow, expectRejection, MysqlFixture, makeAcquireRequest } from '../harness.js'

const before = MysqlFixture.forSuite({ args: ['--read-only'] })
const after = MysqlFixture.forSuite()

const pools: Record<string, (options: PoolOptions) => Pool> = {
  'a pool of mysql2/promise': createPool,
  'the promise() of a pool of mysql2': (options) => mysql.createPool(options).promise(),
}

/** A pool whose connections all lead to the read-only server. `address.port` decides where new ones lead. */
async function poolBehindAddress(name: string, connections: number) {
  for (const { server } of [before, after]) {
    const admin = server.pool() // root writes in spite of read_only
    await admin.query("CREATE USER IF NOT EXISTS app@'%'")
    await admin.query('GRANT ALL ON test.* TO app@`%`')
    await mysqlStore(admin).install()
    await mysqlRecords(admin).install()
    await mysqlFence().transaction(admin, grantWithToken(name, OLD_TOKEN))
    await admin.query('CREATE TABLE IF NOT EXISTS orders (id INT)')
    await admin.end()
  }
  const address = { port: before.server.port }
  const proxy = await tcpProxy(address)
  const options = { host: proxy.host, port: proxy.port, user: 'app', database: 'test', connectionLimit: connections }
  const pool = (pools[name] ?? createPool)(options)
  onTestFinished(() => pool.end().then(() => proxy.close()))
  await Promise.all(Array.from({ length: connections }, () => pool.query('SELECT SLEEP(0.5)')))
  expect(proxy.counts.open).toBe(connections)
  return { pool, address }
}

const FENCE_CALLS: Record<string, (pool: Pool, key: string) => Promise<unknown>> = {
  'a transaction of a new holder': (pool, key) => mysqlFence().transaction(pool, grantWithToken(`${key} 2`, OLD_TOKEN)),
  'a transaction of the same holder': (pool, key) =>
    mysqlFence().transaction(pool, grantWithToken(key, OLD_TOKEN), (tx) => tx.query('INSERT INTO orders VALUES (1)')),
  'a transaction that only reads': (pool, key) =>
    mysqlFence().transaction(pool, grantWithToken(key, OLD_TOKEN), (tx) => tx.query('SELECT id FROM orders')),
  'a transaction whose function replaces its errors': (pool, key) =>
    mysqlFence().transaction(pool, grantWithToken(key, OLD_TOKEN), (tx) =>
      tx.query('INSERT INTO orders VALUES (1)').catch(() => Promise.reject(new Error('saving failed'))),
    ),
  prune: (pool) => mysqlFence().prune(pool, OLDER_THAN_A_WEEK),
}

describe.each(Object.keys(pools))('%s', (name) => {
  it.each(Object.entries(FENCE_CALLS))('%s fails once on a read-only server, and then reconnects', async (_, call) => {
    const { pool, address } = await poolBehindAddress(name, 1)
    address.port = after.server.port
    await expect(call(pool, name)).rejects.toThrow(/read-only/)
    await call(pool, name)
  })

  it.each([
    ['one connection', 1],
    ['many connections', 8],
  ])('%s to a read-only server: they are replaced, and the next acquire works', async (_, connections) => {
    const { pool, address } = await poolBehindAddress(name, connections)
    const store = mysqlStore(pool)
    expect(await expectRejection(store.acquire(makeAcquireRequest(name, 'a')))).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/read-only/),
    })
    address.port = after.server.port
    expect(await acquireOrThrow(store, name, 'a')).toBeGreaterThan(0)
    expect(await once(mysqlRecords(pool), { key: name, fingerprint: 'a' }, async () => 'paid')).toBe('paid')
  })
})
