// After a failover the address leads to the new primary, but the pool still has connections to the old one, which is
// read-only.
import mysql, { type PoolOptions } from 'mysql2'
import { createPool, type Pool } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { once } from '../../../../src/idempotency/index.js'
import { mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { Bench, granted, reasonOf, request } from '../harness.js'

const before = Bench.here({ args: ['--read-only'] })
const after = Bench.here()

const pools: Record<string, (options: PoolOptions) => Pool> = {
  'a pool of mysql2/promise': createPool,
  'the promise() of a pool of mysql2': (options) => mysql.createPool(options).promise(),
}

describe.each(Object.keys(pools))('%s', (name) => {
  it.each([
    ['one connection', 1],
    ['many connections', 8],
  ])('%s to a read-only server: they are replaced, and the next acquire works', async (_, connections) => {
    for (const { server } of [before, after]) {
      const admin = server.pool() // root writes in spite of read_only
      await admin.query("CREATE USER IF NOT EXISTS app@'%'")
      await admin.query('GRANT ALL ON test.* TO app@`%`')
      await mysqlStore(admin).install()
      await mysqlRecords(admin).install()
      await admin.end()
    }
    const address = { port: before.server.port }
    const proxy = await tcpProxy(address)
    const options = { host: proxy.host, port: proxy.port, user: 'app', database: 'test', connectionLimit: connections }
    const pool = (pools[name] ?? createPool)(options)
    const store = mysqlStore(pool)

    await Promise.all(Array.from({ length: connections }, () => pool.query('SELECT SLEEP(0.5)')))
    expect(proxy.counts.open).toBe(connections)
    expect(await reasonOf(store.acquire(request(name, 'a')))).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/read-only/),
    })
    address.port = after.server.port
    expect(await granted(store, name, 'a')).toBeGreaterThan(0)
    expect(await once(mysqlRecords(pool), { key: name, fingerprint: 'a' }, async () => 'paid')).toBe('paid')
    await pool.end()
    await proxy.close()
  })
})
