// A half-open connection stops responding without being closed. With the pg pool that the docs recommend, leases
// recover from that. postgres.js cannot close such a connection, so the error recommends pg.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import postgres from 'postgres4'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { ROOT } from '../../../runner/projects.js'
import { PostgresServer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'

let server: PostgresServer
beforeAll(async () => {
  server = await PostgresServer.start()
})
afterAll(() => server?.stop())

/** `target.port` may change, which moves new connections to another server. */
async function startProxy(target = { port: server.port }) {
  const proxy = await tcpProxy(target)
  onTestFinished(() => proxy.close())
  return { proxy, url: server.url.replace(String(server.port), String(proxy.port)) }
}

it('with the pool that the docs recommend, leases recover from half-open connections and from a failover', async () => {
  const primary = await PostgresServer.start()
  onTestFinished(() => primary.stop())
  const target = { port: primary.port }
  const { proxy, url } = await startProxy(target)

  // Evaluates the options of the first `new pg.Pool({ … })` in the docs.
  const docs = readFileSync(join(ROOT, 'docs/stores/postgres.md'), 'utf8')
  const literal = /new pg\.Pool\((\{.*?\})\)/.exec(docs)?.[1]
  const documentedOptions = new Function('database', `return ${literal}`)({}) as pg.PoolConfig
  const pool = new pg.Pool({ ...documentedOptions, connectionString: url }).on('error', () => {})
  const store = postgresStore(pool)
  await store.install()
  const leases = createLeases({ store, callTimeoutMs: 500 })
  onTestFinished(() => leases.close().then(() => pool.end()))

  let keyCount = 0
  const waitForLease = (when: string) =>
    waitUntil(`a lease ${when}`, () => leases.tryHold(`${++keyCount}`, () => {}).then(Boolean, () => false), 60_000)
  await waitForLease('at first')

  proxy.halfOpen('server')
  await waitForLease('after the connections became half-open')

  // After a failover, the open connections lead to a demoted server. To get there, the pool reconnects to a standby,
  // and then the address moves back to the primary.
  const standby = await PostgresServer.start({ standbyOf: { primary, name: 'standby' } })
  onTestFinished(() => standby.stop())
  target.port = standby.port
  proxy.cut()
  const isOnStandby = async () => (await pool.query('select pg_is_in_recovery() as is')).rows[0].is
  await waitUntil('a connection to the standby', () => isOnStandby().catch(() => false))
  target.port = primary.port
  await waitForLease('after the failover')
})

it('with postgres.js, the timeout error on a half-open connection recommends pg', async () => {
  const { proxy, url } = await startProxy()
  const sql = postgres(url, { max: 1, onnotice() {} })
  onTestFinished(() => sql.end({ timeout: 0 }))
  const store = postgresStore(sql)
  await store.inspect('key') // opens the connection

  proxy.halfOpen('server')
  const leases = createLeases({ store, callTimeoutMs: 200 })

  await expect(leases.tryHold('key', () => {})).rejects.toThrow(/gone silent.*Pool of pg/)
  await expect(store.inspect('key', { timeoutMs: 100 })).rejects.toThrow(/gone silent.*Pool of pg/)
})
