// After a failover, the read-only old primary must grant no lease, because the new primary grants the same keys. The
// tests connect as root, whom the server itself would allow to write.
import { execFileSync } from 'node:child_process'
import type { Pool, RowDataPacket } from 'mysql2/promise'
import { afterEach, describe, expect, it, onTestFinished } from 'vitest'
import { IS_WRITABLE_SQL } from '../../../../src/stores/mysql/driver/names.js'
import { type MysqlStore, mysqlSchema } from '../../../../src/stores/mysql/index.js'
import { readAdvisedSql, readRoutineFindings } from '../../../cli/doctor/routines.js'
import { isMysql, MysqlServer } from '../../../servers/mysql.js'
import { programPath } from '../../../servers/programs.js'
import { waitUntil } from '../../../servers/waiting.js'
import { acquireOrThrow, HOUR_MS, MysqlFixture, makeAcquireRequest, makeGrant, uniqueName } from '../harness.js'

const fixture = MysqlFixture.forSuite()

async function setGlobal(setting: string): Promise<void> {
  await fixture.createPool().query(`SET GLOBAL ${setting}`)
}
afterEach(async () => {
  await setGlobal('read_only = 0')
  await setGlobal('TRANSACTION READ WRITE')
})

/** The error is temporary, because the address may soon lead to the new primary. */
const temporaryError = (message: RegExp) => ({
  outcome: 'none',
  permanent: false,
  message: expect.stringMatching(message),
})
const READ_ONLY_SERVER = temporaryError(/replica or read-only/)
const READ_ONLY_SESSION = temporaryError(/SET SESSION TRANSACTION READ WRITE/)

const countCalls = async (pool: Pool): Promise<number> =>
  Number((await pool.query<RowDataPacket[]>("SHOW SESSION STATUS LIKE 'Com_call_procedure'"))[0][0]?.Value)

/** Acquires and releases the key until that takes no procedure. `pool` must have one connection. */
function reachFastPath(store: MysqlStore, pool: Pool, key: string): Promise<unknown> {
  return waitUntil('the fast path is used', async () => {
    const [callsBefore, claim] = [await countCalls(pool), uniqueName('claim')]
    await store.release(makeGrant(key, claim, await acquireOrThrow(store, key, claim)))
    return (await countCalls(pool)) === callsBefore
  })
}

describe('with read_only', () => {
  it('an administrator cannot acquire a new key, but can inspect a lease', async () => {
    const [store, key] = [fixture.createStore(), uniqueName()]
    await acquireOrThrow(store, key, 'a')

    await setGlobal('read_only = 1')

    await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject(READ_ONLY_SERVER)
    expect(await store.inspect(key)).toMatchObject({ state: 'held' })
  })

  it.each([
    ['a renewal', false],
    ['a final renewal', true],
  ])('%s by an administrator fails', async (_, last) => {
    const [store, key] = [fixture.createStore(), uniqueName()]
    await acquireOrThrow(store, key, 'a')

    await setGlobal('read_only = 1')

    await expect(store.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS, last }])).rejects.toMatchObject(READ_ONLY_SERVER)
  })

  it.skipIf(isMysql)('an administrator cannot acquire a key on the fast path', async () => {
    const [pool, key] = [fixture.createPool({ connectionLimit: 1 }), uniqueName()]
    const store = fixture.createStore({}, pool)
    await reachFastPath(store, pool, key)

    await setGlobal('read_only = 1')

    await expect(store.acquire(makeAcquireRequest(key, 'a'))).rejects.toMatchObject(READ_ONLY_SERVER)
  })
})

describe('with a global transaction_read_only', () => {
  it('a new connection cannot acquire but can inspect, and is replaced once the setting is off', async () => {
    const key = uniqueName()
    await acquireOrThrow(fixture.createStore(), key, 'a')
    await setGlobal('TRANSACTION READ ONLY')
    const store = fixture.createStore({}, fixture.createPool({ connectionLimit: 1 }))

    await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject(READ_ONLY_SESSION)
    expect(await store.inspect(key)).toMatchObject({ state: 'held' })

    await setGlobal('TRANSACTION READ WRITE')
    expect(await store.acquire(makeAcquireRequest(uniqueName(), 'a'))).toMatchObject({ is: 'granted' })
  })

  it('a pool that follows the advice of the error can acquire', async () => {
    await setGlobal('TRANSACTION READ ONLY')
    const pool = fixture.createPool()
    pool.pool.on('connection', (connection) => connection.query('SET SESSION TRANSACTION READ WRITE'))

    const outcome = await fixture.createStore({}, pool).acquire(makeAcquireRequest(uniqueName(), 'a'))

    expect(outcome).toMatchObject({ is: 'granted' })
  })
})

it('doctor warns of procedures that ignore read_only, and its command replaces them and keeps the leases', async () => {
  const database = uniqueName('outdated')
  await fixture.sharedPool.query(`CREATE DATABASE ${database}`)
  const { port } = fixture.server
  const clientArgs = ['--no-defaults', '-h', '127.0.0.1', '-P', String(port), '-u', 'root', database]
  const runScript = (input: string) => execFileSync(programPath('mariadb'), clientArgs, { input, stdio: 'pipe' })
  const runDoctor = async () => (await readRoutineFindings(`mysql://root@127.0.0.1:${port}/${database}`)).findings
  runScript(mysqlSchema().replaceAll(IS_WRITABLE_SQL, 'TRUE'))
  const store = fixture.createStore({}, fixture.createPool({ database }))
  await acquireOrThrow(store, 'held', 'a')

  const findings = await runDoctor()
  expect(findings).toMatchObject([{ level: 'warning', advice: expect.stringContaining('on a read-only server') }])

  runScript(await readAdvisedSql(findings[0]))
  expect(await runDoctor()).toMatchObject([{ level: 'ok', read: 'up to date' }])
  expect(await store.acquire(makeAcquireRequest('held', 'b'))).toMatchObject({ because: 'held' })

  await setGlobal('read_only = 1')
  await expect(store.acquire(makeAcquireRequest('free', 'b'))).rejects.toMatchObject(READ_ONLY_SERVER)
})

// If the replica ran the statement again, its own read_only would make it skip the grant.
it.skipIf(isMysql)('with binlog_format MIXED, a grant on the fast path is logged as a row', async () => {
  const server = await MysqlServer.start({ args: ['--log-bin=bin', '--server-id=1', '--binlog-format=MIXED'] })
  const pool = server.pool({ connectionLimit: 1 })
  onTestFinished(() => pool.end().then(() => server.stop()))
  const store = fixture.createStore({}, pool)
  await reachFastPath(store, pool, 'key')
  const [[start]] = await pool.query<RowDataPacket[]>('SHOW MASTER STATUS')

  await acquireOrThrow(store, 'key', 'a')

  const [events] = await pool.query<RowDataPacket[]>('SHOW BINLOG EVENTS IN ? FROM ?', [
    start?.File,
    Number(start?.Position),
  ])
  expect(events.map((event) => event.Event_type)).toContainEqual(expect.stringMatching(/^Update_rows/))
})
