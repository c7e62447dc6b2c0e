// @module-tag servers
// Monitoring reports a real Postgres or MySQL that answers reads but refuses locks.
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { MysqlServer } from '../../servers/mysql.js'
import { canStartStandby, PostgresServer } from '../../servers/postgres.js'
import { canLock, expectReported, openMonitor } from './refusing-store.js'

describe('Postgres', () => {
  let server: PostgresServer
  const urlOf = (user: string, { port } = server) => `postgres://${user}@127.0.0.1:${port}/postgres`
  const openMonitors = async () => [await openMonitor(server.url), await openMonitor(urlOf('reader'))]
  const alter = (sql: string) => server.sql(`begin read write; alter ${sql}; commit`)
  const configure = async (setting: string) => {
    await server.sql(`alter system set ${setting}`)
    await server.sql('select pg_reload_conf()')
  }

  beforeAll(async () => {
    server = await PostgresServer.start()
    expect(await canLock(server.url)).toBe(true)
    // The reader's own transactions are read-only, as is usual for such a role.
    await server.sql(`create role reader login; grant select on all tables in schema public to reader;
      alter role reader set default_transaction_read_only = on;
      create role writer login; grant all on all tables in schema public to writer`)
  })
  afterAll(() => server.stop())

  it('a read-only database is reported on open connections, also to a role that may only read', async () => {
    await expectReported({
      url: server.url,
      monitors: await openMonitors(),
      cause: /default_transaction_read_only/,
      enter: () => alter('database postgres set default_transaction_read_only = on'),
      leave: () => alter('database postgres reset default_transaction_read_only'),
    })
  })

  it('a read-only database is healthy if the role that takes locks is exempt', async () => {
    await alter('database postgres set default_transaction_read_only = on')
    onTestFinished(async () => void (await alter('database postgres reset all')))
    await alter('role writer set default_transaction_read_only = off')
    onTestFinished(async () => void (await alter('role writer reset all')))

    for (const user of ['writer', 'reader']) await (await openMonitor(urlOf(user))).expectHealthy()
  })

  it('a role that takes locks is reported while it is read-only, and its old connections are replaced', async () => {
    await alter('role writer set default_transaction_read_only = on')
    const monitor = await openMonitor(urlOf('writer'))
    await monitor.expectRefusal(/default_transaction_read_only/)

    await alter('role writer reset all')
    await monitor.expectHealthy()
  })

  it('a missing synchronous standby is reported, also to a role that may only read', async () => {
    await expectReported({
      url: server.url,
      monitors: await openMonitors(),
      cause: /synchronous standby/,
      hangs: true,
      enter: () => configure("synchronous_standby_names = 'absent'"),
      leave: () => configure("synchronous_standby_names = ''"),
    })
  })

  it('a table without its primary key is reported, also to a role that may only read', async () => {
    await expectReported({
      url: server.url,
      monitors: await openMonitors(),
      cause: /no primary key/,
      enter: () => alter('table holdfast_lease_ended drop constraint holdfast_lease_ended_pkey'),
      leave: () => alter('table holdfast_lease_ended add primary key (key, claim)'),
    })
  })

  it.runIf(canStartStandby)('a standby is reported, and a primary that it confirms is healthy', async () => {
    const standby = await PostgresServer.start({ standbyOf: { primary: server, name: 'standby' } })
    onTestFinished(() => standby.stop())
    const monitor = await openMonitor(urlOf('reader'))

    await (await openMonitor(urlOf('reader', standby))).expectRefusal(/is a standby/)

    await configure("synchronous_standby_names = 'ANY 2 (standby, absent)'")
    await monitor.expectRefusal(/synchronous standby/)
    await configure("synchronous_standby_names = 'ANY 1 (standby, absent)'")
    await monitor.expectHealthy()
    await configure("synchronous_standby_names = ''")
  })
})

describe('MySQL', () => {
  let server: MysqlServer
  const urlOf = (user: string) => `mysql://${user}@127.0.0.1:${server.port}/test`
  const run = async (...statements: string[]) => {
    const pool = server.pool({ connectionLimit: 1 })
    for (const sql of statements) await pool.query(sql)
    await pool.end()
  }

  beforeAll(async () => {
    server = await MysqlServer.start({ args: ['--log-bin', '--server-id=1'] })
    expect(await canLock(urlOf('root'))).toBe(true)
    await run("CREATE USER reader@'%'", "GRANT SELECT, EXECUTE ON test.* TO reader@'%'")
  })
  afterAll(() => server.stop())

  it('read_only is reported on open connections, also to a user who may only read', async () => {
    await expectReported({
      url: urlOf('root'),
      monitors: [await openMonitor(urlOf('root')), await openMonitor(urlOf('reader'))],
      cause: /read-only/,
      enter: () => run('SET GLOBAL read_only = ON'),
      leave: () => run('SET GLOBAL read_only = OFF'),
    })
  })

  // A connection keeps the values with which it was opened.
  it.each([
    { cause: /transaction_read_only/, bad: 'TRANSACTION READ ONLY', good: 'TRANSACTION READ WRITE' },
    { cause: /binlog_format/, bad: "binlog_format = 'STATEMENT'", good: "binlog_format = 'ROW'" },
  ])('$bad is reported on new connections, which are replaced afterwards', async ({ cause, bad, good }) => {
    await run(`SET GLOBAL ${bad}`)
    const monitor = await openMonitor(urlOf('reader'))
    await monitor.expectRefusal(cause)
    expect(await canLock(urlOf('root'))).toBe(false)

    await run(`SET GLOBAL ${good}`)
    await monitor.expectHealthy()
  })
})
