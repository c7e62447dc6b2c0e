// The pools of `mysqlHoldfast` on a real server, with the oldest and the newest mysql2.
import { createRequire } from 'node:module'
import { drizzle } from 'drizzle-orm/mysql2'
import newestMysql from 'mysql2/promise'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { mysqlHoldfast } from '../../src/setup/index.js'
import { ServerProxy } from '../servers/address.js'
import { waitUntil } from '../servers/waiting.js'
import { MysqlFixture } from '../stores/mysql/harness.js'
import { findOldClientFolder } from '../stores/older-clients.js'
import { closeAfterTest, errorOf, HOST } from './cases.js'
import { createCertificate, poolCases } from './pool-cases.js'

const { cert, key, caFile } = createCertificate()
const fixture = MysqlFixture.forSuite({ args: [`--ssl-cert=${cert}`, `--ssl-key=${key}`] })
const query = async (sql: string, values?: unknown[]) => (await fixture.sharedPool.query(sql, values))[0] as unknown[]
beforeAll(() => query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)'))

const urlAt = (port: number) => `mysql://root@${HOST}:${port}/test`
const oldestMysql: typeof newestMysql = createRequire(import.meta.url)(`${findOldClientFolder('mysql2')}/promise.js`)

describe.each([
  ['the newest mysql2', newestMysql],
  ['the oldest mysql2', oldestMysql],
])('with %s', (_, mysql) => {
  poolCases({
    server: () => fixture.server,
    caFile,
    urlAt,
    setUp: (uri, settings, options) => mysqlHoldfast(mysql, { uri, connectionLimit: 1, ...settings }, options),
    connect: (pool) => (pool as newestMysql.Pool).getConnection(),
    discard: (connection) => (connection as newestMysql.PoolConnection).destroy(),
    query,
    findRunning: (sql) => query('SELECT id FROM information_schema.processlist WHERE info = ?', [sql]),
  })
})

/** Returns the configuration that mysql2 has made of the setup's settings. */
function configOf(connection: newestMysql.PoolOptions): newestMysql.PoolOptions {
  const { pool } = closeAfterTest(mysqlHoldfast(newestMysql, connection))
  return (pool.pool.config as { connectionConfig: newestMysql.PoolOptions }).connectionConfig
}

it.each([
  [{ uri: 'mysql://db/shop?keepAliveInitialDelay=60000' }, { keepAliveInitialDelay: 60_000 }],
  [{ keepAliveInitialDelay: 60_000 }, { keepAliveInitialDelay: 60_000 }],
  [{ uri: 'mysql://db/shop?enableKeepAlive=false' }, { enableKeepAlive: false }],
])('with %o, keepalive is %o', (given, expected) => {
  expect(configOf(given)).toMatchObject(expected)
})

it('mysql2 gets the other parameters of a URL, and does not print that it ignores those for TLS', () => {
  const printing = vi.spyOn(console, 'error')
  onTestFinished(() => printing.mockRestore())

  const config = configOf({ uri: 'mysql://app:p%40ss@db/shop?timezone=%2B02:00&ssl-mode=REQUIRED&dateStrings=true' })

  expect(config).toMatchObject({ password: 'p@ss', timezone: '+02:00', dateStrings: true })
  expect(printing).not.toHaveBeenCalled()
})

it("mysql2's own ssl parameter decides over another client's", () => {
  const config = configOf({ uri: 'mysql://db/shop?sslaccept=strict&ssl={"rejectUnauthorized":false}' })

  expect(config.ssl).toEqual({ rejectUnauthorized: false })
})

it("the check of an IP address does not replace the application's own stream", () => {
  const stream = () => {}

  expect(configOf({ uri: `${urlAt(3_306)}?ssl-mode=VERIFY_IDENTITY`, stream }).stream).toBe(stream)
})

it('Drizzle does not exhaust the pool with a transaction whose connection drops at begin', async () => {
  const proxy = await ServerProxy.start(fixture.server)
  onTestFinished(() => proxy.stop())
  const { pool } = closeAfterTest(mysqlHoldfast(newestMysql, { uri: urlAt(proxy.port), connectionLimit: 1 }))
  const db = drizzle({ client: pool })
  const stalled = proxy.stallAt(/begin/)
  const failing = errorOf(() => db.transaction(async () => {}))
  await stalled

  proxy.silence()
  proxy.closeHalfOpen()
  await failing

  expect(await db.transaction(async () => 'committed')).toBe('committed')
})

it('close waits for a running query, even if another connection breaks meanwhile', async () => {
  const { pool, close } = mysqlHoldfast(newestMysql, urlAt(fixture.server.port))
  const blocker = await fixture.sharedPool.getConnection()
  onTestFinished(() => blocker.destroy())
  await blocker.query("SELECT GET_LOCK('closing', 0)")
  const BLOCKED_SQL = "SELECT GET_LOCK('closing', 3600)"
  const [breaking, running] = await Promise.all([pool.getConnection(), pool.getConnection()])
  const broken = errorOf(() => breaking.query(BLOCKED_SQL))
  const order: string[] = []
  const finished = running.query(BLOCKED_SQL).then(() => order.push('query'))

  const closed = close().then(() => order.push('close'))
  await waitUntil('the pool is ending', () => Object(pool.pool)._closed)
  await query(`KILL ${breaking.threadId}`)
  await broken
  await blocker.query("SELECT RELEASE_LOCK('closing')")
  await Promise.all([finished, closed])

  expect(order).toEqual(['query', 'close'])
})
