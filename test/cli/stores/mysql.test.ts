// The commands on a real MariaDB server.
import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, symlinkSync } from 'node:fs'
import { createPool } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { replicationFindings } from '../../../src/cli/stores/mysql/doctor-replication.js'
import { parseMysqlUrl } from '../../../src/cli/stores/mysql/url.js'
import { mysqlStore } from '../../../src/stores/mysql/index.js'
import { isMysql, MysqlServer } from '../../servers/mysql.js'
import { programPath } from '../../servers/programs.js'
import { waitUntil } from '../../servers/waiting.js'
import { findOldClientFolder } from '../../stores/older-clients.js'
import { expectClockWarning } from '../doctor/clock-offset.js'
import { createWorkspace, releaseHolders, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

let server: MysqlServer
beforeAll(async () => {
  server = await MysqlServer.start()
})
afterAll(() => server.stop())

function here(parameters = ''): Workspace {
  const at = createWorkspace()
  at.env.HOLDFAST_STORE = `mysql://root@127.0.0.1:${server.port}/test${parameters}`
  return at
}

const holding = ['sh', '-c', 'echo "$HOLDFAST_TOKEN" >> started; while [ ! -e go ]; do sleep 0.05; done']

async function sql(text: string): Promise<unknown[]> {
  const pool = server.pool()
  const [rows] = await pool.query(text)
  await pool.end()
  return rows as unknown[]
}

describe('on one server', () => {
  it('allowPublicKeyRetrieval is off unless the URL sets it, and then causes no warning of mysql2', async () => {
    const at = here('?allowPublicKeyRetrieval=true')
    expect(parseMysqlUrl(String(at.env.HOLDFAST_STORE)).allowPublicKeyRetrieval).toBe(true)
    expect(parseMysqlUrl('mysql://db/a').allowPublicKeyRetrieval).toBe(false)
    expect(await at.holdfast('run', 'key-retrieval', '--', 'true')).toMatchObject({ code: 0, stderr: '' })
  })

  it.runIf(isMysql)('without TLS, mysql2 3.27 logs in only with allowPublicKeyRetrieval', async () => {
    // The server needs no key for a user who has logged in before, so this user is new.
    await sql("CREATE USER keyless IDENTIFIED WITH caching_sha2_password BY 'secret'")
    await sql('GRANT ALL ON test.* TO keyless')
    const at = createWorkspace()
    const url = `mysql://keyless:secret@127.0.0.1:${server.port}/test?sslmode=disable`
    const ls = (parameter: string) => at.holdfast('ls', '--store', url + parameter)
    expect(await ls('')).toMatchObject({ code: 69, stderr: expect.stringContaining('?allowPublicKeyRetrieval=true') })
    const pool = createPool(url.replace('?sslmode=disable', ''))
    await expect(
      mysqlStore(pool)
        .inspect('key')
        .finally(() => pool.end()),
    ).rejects.toThrow('the login needs TLS')
    expect(await ls('&allowPublicKeyRetrieval=true')).toMatchObject({ code: 0 })
  })

  // A newer mysql2 in that package would lock out the commands that log in without TLS.
  it.runIf(isMysql)('without TLS, the mysql2 that @holdfast/cli ships logs in with no further parameter', async () => {
    const manifestOf = (folder: string) => JSON.parse(readFileSync(`${folder}/package.json`, 'utf8'))
    expect(manifestOf('packages/cli').dependencies.mysql2).toBe(manifestOf(findOldClientFolder('mysql324')).version)
    await sql("CREATE USER shipped IDENTIFIED WITH caching_sha2_password BY 'secret'")
    await sql('GRANT ALL ON test.* TO shipped')
    const at = createWorkspace()
    mkdirSync(at.file('node_modules'))
    symlinkSync(findOldClientFolder('mysql324'), at.file('node_modules/mysql2'))
    const url = `mysql://shipped:secret@127.0.0.1:${server.port}/test?sslmode=disable`
    expect(await at.holdfast('ls', '--store', url)).toMatchObject({ code: 0 })
  })

  it('run, ls, show, watch and revoke work as on SQLite', async () => {
    const at = here('?holdfast.database=cli')
    const watch = at.start('watch', 'jobs/k')
    await waitUntil('it watches', () => watch.stdout().includes('unknown'))
    const run = at.start('run', 'jobs/k', '--holder', 'first', '--', ...holding)
    await waitUntil('it runs', () => at.lines('started').length > 0)
    const waiting = at.start('run', 'jobs/k', '--holder', 'second', '--wait', '1m', '--', 'true')
    await waitUntil('it is seen to wait', () => /1 waiting/.test(watch.stdout()))
    expect((await runCliInProcess(at, 'ls')).stdout).toMatch(
      /\njobs\/k +first +\d+ +[\d.]+ s +1 +second +[\d.]+ \w+\n$/,
    )
    expect((await runCliInProcess(at, 'show', 'none')).code).toBe(1)
    expect((await runCliInProcess(at, 'revoke', 'jobs/k', '--force')).code).toBe(0)
    expect((await waiting.exited).code).toBe(0)
    releaseHolders(at)
    expect((await run.exited).code).toBe(79)
    watch.kill('SIGINT')
    expect(await watch.exited).toMatchObject({ code: 0, stderr: '' })
  })

  it('runs the demo with the fence of MySQL, and leaves nothing but the record of its lease', async () => {
    const { code, stdout } = await here().holdfast('demo', '--store')
    expect(code).toBe(0)
    expect(stdout).toMatch(/stale|refused/i)
    expect(await sql("SHOW TABLES LIKE '%registers%'")).toEqual([])
    expect(await sql("SHOW TABLES LIKE '%fence%'")).toEqual([])
  })

  it('doctor reports a problem only if there is one', async () => {
    const { stdout } = await runCliInProcess(here(), 'doctor', '--json')
    const { findings } = JSON.parse(stdout) as { findings: { what: string; level: string }[] }
    // The level of the round trip depends on the load of this machine.
    const settings = findings.filter(({ what }) => what !== 'round trip')
    expect(settings.filter(({ level }) => level === 'problem' || level === 'warning')).toEqual([])
    expect(findings.map(({ what }) => what)).toEqual(
      expect.arrayContaining(['version', 'transaction_isolation', 'sql_mode', 'time_zone', 'wait_timeout']),
    )
    await sql('SET GLOBAL innodb_flush_log_at_trx_commit = 2')
    await sql('SET GLOBAL wait_timeout = 5')
    const worse = await runCliInProcess(here(), 'doctor')
    await sql('SET GLOBAL innodb_flush_log_at_trx_commit = 1')
    await sql('SET GLOBAL wait_timeout = 28800')
    expect(worse.stdout).toMatch(/warning +innodb_flush_log_at_trx_commit +2/)
    expect(worse.stdout).toMatch(/warning +wait_timeout +5 s/)
    expect(worse.code).toBe(0)
    await sql('SET GLOBAL read_only = 1')
    const replica = await runCliInProcess(here(), 'doctor')
    await sql('SET GLOBAL read_only = 0')
    expect(replica.stdout).toMatch(/problem +read_only +ON/)
    expect(replica.code).toBe(78)
  })

  it('before the tables exist, doctor warns of a user without EXECUTE, and creates nothing', async () => {
    await sql('CREATE DATABASE fresh')
    await sql('CREATE USER newcomer')
    await sql('GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, INDEX, CREATE ROUTINE ON fresh.* TO newcomer')
    const doctor = () =>
      runCliInProcess(createWorkspace(), 'doctor', '--store', `mysql://newcomer@127.0.0.1:${server.port}/fresh`)
    expect(await doctor()).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/^warning: rights of this user: .*EXECUTE/m),
    })
    await sql('GRANT EXECUTE ON fresh.* TO newcomer')
    expect(await doctor()).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/^note: rights of this user: .*DELETE.*CREATE ROUTINE/m),
    })
    expect(await sql('SHOW TABLES FROM fresh')).toEqual([])
  })

  it('doctor compares the clocks of the nodes of a quorum', async () => {
    const nodes = ['a', 'b'].map((table) => here(`?holdfast.table=${table}`).env.HOLDFAST_STORE)
    const { stdout } = await runCliInProcess(createWorkspace(), 'doctor', '--store', `quorum:${nodes.join(',')}`)
    expect(stdout).toMatch(/spread of clocks +[\d.]+ ms \(±/)
  })

  it('schema prints SQL that the mariadb command takes, twice, for the store, the fence and the records', async () => {
    const client = ['--no-defaults', '-h', '127.0.0.1', '-P', String(server.port), '-u', 'root', 'test']
    const there = ['--schema', 'other `one`', '--table', 't']
    for (const args of [[], ['--fence'], ['--records'], there, [...there, '--records', '--table', 'r'], []]) {
      const { code, stdout } = await runCliInProcess(here(), 'schema', 'mysql', ...args)
      expect(code).toBe(0)
      execFileSync(programPath('mariadb'), client, { input: stdout, stdio: ['pipe', 'ignore', 'pipe'] })
    }
    const sql = 'DESCRIBE holdfast_record; DESCRIBE holdfast_fence; DESCRIBE `other ``one```.r'
    execFileSync(programPath('mariadb'), client, { input: sql, stdio: ['pipe', 'ignore', 'pipe'] })
    expect(await runCliInProcess(here(), 'schema', 'mysql', '--table', '')).toMatchObject({ code: 64 })
    const by = await here('?holdfast.database=other%20%60one%60&holdfast.table=t').holdfast('run', 'k', '--', 'true')
    expect(by).toMatchObject({ code: 0 })
  })
})

describe.skipIf(isMysql)('doctor on a server whose settings are awkward', () => {
  let other: MysqlServer
  beforeAll(async () => {
    const args = [
      '--log-bin',
      '--binlog-format=STATEMENT',
      '--server-id=1',
      '--sync-binlog=0',
      '--innodb-rollback-on-timeout',
    ]
    other = await MysqlServer.start({ stepped: true, args })
  })
  afterAll(() => other.stop())

  it('reports the binary log, replicas, timeouts and the clock offset', async () => {
    const url = `mysql://root@127.0.0.1:${other.port}/test`
    const doctor = async () => {
      const { stdout, stderr } = await runCliInProcess(createWorkspace(), 'doctor', '--json', '--store', url)
      expect(stderr).toBe('')
      const { findings } = JSON.parse(stdout) as { findings: { what: string; level: string; read: string }[] }
      return Object.fromEntries(findings.map(({ what, level, read }) => [what, `${level}: ${read}`]))
    }
    // It makes the tables, and is refused the first write.
    expect((await createWorkspace().holdfast('run', 'k', '--store', url, '--wait', '0s', '--', 'true')).code).toBe(69)
    other.setClock(3)
    const found = await doctor()
    other.setClock(0)
    expect(found).toMatchObject({
      binlog_format: 'problem: STATEMENT',
      sync_binlog: 'warning: 0',
      replicas: 'warning: asynchronous, if any',
      innodb_rollback_on_timeout: 'note: ON',
      'rights of this user': 'problem: insufficient',
    })
    expectClockWarning(found.clock, 3_000)
    const pool = other.pool()
    for (const set of [
      "binlog_format = 'MIXED'",
      'sync_binlog = 1',
      'rpl_semi_sync_master_timeout = 100',
      'rpl_semi_sync_master_enabled = ON',
    ])
      await pool.query(`SET GLOBAL ${set}`)
    expect(await doctor()).toMatchObject({
      binlog_format: 'ok: MIXED',
      sync_binlog: 'ok: 1',
      replicas: 'note: semi-synchronous, 0 connected', // and after those 100 ms it goes on without
      'rights of this user': 'ok: sufficient',
    })
    await pool.query('SET GLOBAL max_statement_time = 0.9')
    await pool.end()
    // After a stall, this timeout can cancel doctor's own statements.
    await expect.poll(async () => (await doctor()).max_statement_time).toBe('warning: 0.9 s')
  })
})

const GROUP = { version: '9.6.0', log_bin: 'ON', group_replication_group_name: 'a' }
const ONE_NODE = /^warning .* stores, idempotency records and fences .* same node.* at a time$/

it.each([
  ['three Galera nodes', { wsrep_on: 'ON' }, '3', [/^ok/, ONE_NODE]],
  ['one Galera node', { wsrep_on: 'ON' }, '1', [/no server can take over/]],
  ['MariaDB without Galera', { wsrep_on: 'OFF' }, '0', [/no server can take over/]],
  ['a group with one primary', { ...GROUP, group_replication_single_primary_mode: 'ON' }, '0', [/^ok/, /^ok/]],
  ['a multi-primary group', { ...GROUP, group_replication_single_primary_mode: 'OFF' }, '0', [/^ok/, ONE_NODE]],
  [
    'a multi-primary group of 8.0.28',
    { ...GROUP, version: '8.0.28', group_replication_single_primary_mode: 'OFF' },
    '0',
    [/^ok/, /holdfast schema mysql/],
  ],
  ['the plugin without a group', { ...GROUP, group_replication_group_name: '' }, '0', [/semi-synchronous/]],
])('doctor rates the replication of %s', (_, settings, nodes, expected) => {
  const findings = replicationFindings(new Map(Object.entries(settings)), new Map([['wsrep_cluster_size', nodes]]))
  expect(findings.map(({ level, advice }) => `${level} ${advice}`)).toEqual(
    expected.map((one) => expect.stringMatching(one)),
  )
})

describe('URLs', () => {
  it('ssl may name the profile that is built into mysql2', () => {
    expect(parseMysqlUrl('mysql://db/a?ssl=Amazon%20RDS').config.ssl).toBe('Amazon RDS')
  })

  it.each([
    ['mysql:///a', 'the host is missing; for a socket write mysql:///database?socket=/path'],
    [
      'mysql://db/a?ssl={ca}',
      'the parameter ssl of the mysql: URL is not valid JSON: correct it, or use sslmode instead',
    ],
  ])('%s is refused with the reason', (url, message) => {
    expect(() => parseMysqlUrl(url)).toThrow(message)
  })

  it.each([
    ['mysql://me:secret@db', /must end with one database name/],
    ['mariadb://me:secret@db/a/b', /must end with one database name/],
    ['mysql://me:secret@db/a?sslmode=maybe', /sslmode .* one of/],
    ['mysql://me:secret@db/a?tabl=a', /no parameter/],
    ['mysql://me:secret@db/a?retentionMs=x', /whole number/],
  ])('%s is refused without its password', async (url, message) => {
    const { code, stderr } = await runCliInProcess(createWorkspace(), 'ls', '--store', url)
    expect(code).toBe(64)
    expect(stderr).toMatch(message)
    expect(stderr).not.toContain('secret')
  })
})
