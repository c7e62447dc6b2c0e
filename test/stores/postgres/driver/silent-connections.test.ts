// Connections that stop responding without being closed, with the application's own pool.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import postgres from 'postgres'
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
async function behindProxy(target = { port: server.port }) {
  const proxy = await tcpProxy(target)
  onTestFinished(() => proxy.close())
  return { proxy, url: server.url.replace(String(server.port), String(proxy.port)) }
}

it('with the pool of the Postgres page, locks recover from unresponsive connections and from a failover', async () => {
  const primary = await PostgresServer.start()
  onTestFinished(() => primary.stop())
  const target = { port: primary.port }
  const { proxy, url } = await behindProxy(target)
  const page = readFileSync(join(ROOT, 'docs/stores/postgres.md'), 'utf8')
  const options = new Function(`return ${/new pg\.Pool\((\{.*?\})\)/.exec(page)?.[1]}`)() as pg.PoolConfig
  const pool = new pg.Pool({ ...options, connectionString: url }).on('error', () => {})
  const store = postgresStore(pool)
  await store.install()
  const leases = createLeases({ store, callTimeoutMs: 500, onEvent() {} })
  onTestFinished(() => leases.close().then(() => pool.end()))
  let keys = 0
  const locks = (when: string) =>
    waitUntil(`a lock ${when}`, () => leases.tryHold(`${++keys}`, () => {}).then(Boolean, () => false), 60_000)
  await locks('at first')
  proxy.halfOpen('server')
  await locks('after the silence')

  // The open connections lead to a standby, as they do after their server has been demoted.
  const standby = await PostgresServer.start({ standbyOf: { primary, name: 'standby' } })
  onTestFinished(() => standby.stop())
  target.port = standby.port
  proxy.cut()
  const isOnStandby = async () => (await pool.query('select pg_is_in_recovery() as is')).rows[0].is
  await waitUntil('a connection to the standby', () => isOnStandby().catch(() => false))
  target.port = primary.port
  await locks('after the failover')
})

it('with postgres.js, the timeout on an unresponsive connection recommends pg', async () => {
  const { proxy, url } = await behindProxy()
  const sql = postgres(url, { max: 1, onnotice() {} })
  onTestFinished(() => sql.end({ timeout: 0 }))
  const store = postgresStore(sql)
  await store.inspect('key')
  proxy.halfOpen('server')
  const leases = createLeases({ store, callTimeoutMs: 200, onEvent() {} })
  await expect(leases.tryHold('key', () => {})).rejects.toThrow(/gone silent.*Pool of pg/)
  await expect(store.inspect('key', { timeoutMs: 100 })).rejects.toThrow(/gone silent.*Pool of pg/)
})
