// `install()` creates only what is missing, and `doctor` names the procedures that differ.
import { execFileSync } from 'node:child_process'
import type { Pool, RowDataPacket } from 'mysql2/promise'
import { expect, it } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import { mysqlChanges, mysqlRecords } from '../../../src/stores/mysql/index.js'
import { readAdvisedSql, readRoutineFindings } from '../../cli/doctor/routines.js'
import { programPath } from '../../servers/programs.js'
import { acquireOrThrow, MysqlFixture, uniqueName } from './harness.js'

const bench = MysqlFixture.forSuite()
const WRITES = 'SELECT, INSERT, UPDATE, DELETE'

/** A database, and a user `guest` of the same name with these privileges. */
async function database(privileges = `${WRITES}, EXECUTE`) {
  const name = uniqueName('install')
  await bench.sharedPool.query(`CREATE DATABASE ${name}`)
  await bench.sharedPool.query(`CREATE USER ${name}@'127.0.0.1'`)
  await bench.sharedPool.query(`GRANT ${privileges} ON ${name}.* TO ${name}@'127.0.0.1'`)
  const urlOf = (user: string) => `mysql://${user}@127.0.0.1:${bench.server.port}/${name}`
  return {
    name,
    urlOf,
    owner: bench.createPool({ database: name }),
    guest: bench.createPool({ database: name, user: name }),
  }
}

/** The server also counts the statements that it rejects. */
async function ddlCountOf(step: () => Promise<unknown>): Promise<number> {
  const count = async () => {
    const [rows] = await bench.sharedPool.query<RowDataPacket[]>(
      "SHOW GLOBAL STATUS WHERE Variable_name RLIKE '^Com_(create|drop|alter)'",
    )
    return rows.reduce((sum, row) => sum + Number(row.Value), 0)
  }
  const before = await count()
  await step()
  return (await count()) - before
}

it.each<[string, (pool: Pool) => Promise<void>, string, string]>([
  ['leases', (pool) => bench.createStore({ table: 't' }, pool).install(), `${WRITES}, EXECUTE`, '--table t'],
  ['records', (pool) => mysqlRecords(pool).install(), WRITES, '--records'],
])(
  'the installation of %s names the command if a privilege is missing, and sends no DDL once everything exists',
  async (_, install, privileges, flags) => {
    const { owner, guest } = await database(privileges)
    await expect(install(guest)).rejects.toThrow(new RegExp(`missing privileges.*\`holdfast schema mysql ${flags}\``))
    expect(await ddlCountOf(() => install(owner))).toBeGreaterThan(0)
    expect(await ddlCountOf(() => Promise.all([install(owner), install(guest)]))).toBe(0)
  },
)

it('install() adds a missing marker and a missing procedure', async () => {
  const { owner } = await database()
  await Promise.all([mysqlRecords(owner).install(), bench.createStore({}, owner).install()])
  for (const name of ['record_installed', 'lease_v2_acquire']) await owner.query(`DROP PROCEDURE holdfast_${name}`)
  expect(await ddlCountOf(() => mysqlRecords(owner).install())).toBe(1)
  await bench.createStore({}, owner).install()
  await acquireOrThrow(bench.createStore({ migrate: false }, owner), 'k', 'a')
})

it('the second start of a change log sends no DDL', async () => {
  const { owner } = await database()
  await owner.query('CREATE TABLE users (id INT)')
  async function start(): Promise<void> {
    const cache = createCache()
    await cache.follow(mysqlChanges(owner), { users: () => {} })
    await cache.close()
  }
  await start()
  expect(await ddlCountOf(start)).toBe(0)
})

it.each([
  ['--skip-comments', '\n'],
  ['--comments', '\r\n'],
])(
  'doctor names a changed procedure until its command has run with %s and the line ending %j',
  async (flag, ending) => {
    const { name, owner, urlOf } = await database()
    const store = bench.createStore({ database: name, table: "it's" }, owner)
    const routinesFor = (user: string) => readRoutineFindings(`${urlOf(user)}?holdfast.table=it's`)
    await store.install()
    await owner.query("DROP PROCEDURE `it's_v2_name`")
    await owner.query("CREATE PROCEDURE `it's_v2_name`() BEGIN SELECT 'other'; END")
    expect(await ddlCountOf(() => store.install())).toBe(0)
    expect((await routinesFor(name)).findings).toMatchObject([{ level: 'ok', read: expect.stringMatching(/^unknown/) }])
    const { code, findings } = await routinesFor('root')
    expect(findings).toMatchObject([
      { level: 'note', advice: expect.stringContaining(": it's_v2_name. This is expected") },
    ])

    const input = (await readAdvisedSql(findings[0])).replaceAll('\n', ending)
    const login = ['--no-defaults', '-h', '127.0.0.1', '-P', String(bench.server.port), '-u', 'root']
    execFileSync(programPath('mariadb'), [...login, flag, name], { input, stdio: 'pipe' })
    expect(await routinesFor('root')).toMatchObject({ code, findings: [{ read: 'up to date' }] })
  },
)
