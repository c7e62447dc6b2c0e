// A replica that is catching up answers queries with old rows, which a cache can load. The replica later regains the
// follower's position in the change log.
import type { RowDataPacket } from 'mysql2/promise'
import { describe, expect, it, onTestFinished } from 'vitest'
import { MemoryCacheStore } from '../../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../../src/cache/local/memory-budget.js'
import { systemClock } from '../../../../src/core/clock.js'
import { mysqlChanges } from '../../../../src/stores/mysql/index.js'
import { openCache } from '../../../cache/helpers.js'
import { NO_EXPIRY } from '../../../cache/patterns/fixture.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { ServerProxy } from '../../../servers/address.js'
import { isMysql, MysqlServer } from '../../../servers/mysql.js'
import { waitUntil } from '../../../servers/waiting.js'

async function startServer(...args: string[]) {
  const server = await MysqlServer.start({ args })
  const pool = server.pool({ multipleStatements: true })
  onTestFinished(async () => {
    await pool.end()
    await server.stop()
  })
  return { server, pool }
}

/** Starts a primary, and a read-only replica that replays only as far as the test asks. */
async function startPrimaryAndReplica() {
  const [primary, replica] = await Promise.all([
    startServer('--server-id=1', '--log-bin=bin', '--binlog-format=ROW', '--log-bin-trust-function-creators'),
    startServer('--server-id=2', '--read-only'),
  ])

  /** Runs `sql` on the primary, and returns the end of its binary log. */
  const endOfLogAfter = async (sql: string) => {
    const [results] = await primary.pool.query<RowDataPacket[][]>(`${sql}; SHOW MASTER STATUS`)
    const { File, Position } = results.flat().at(-1) as RowDataPacket
    return { clause: `MASTER_LOG_FILE = '${File}', MASTER_LOG_POS = ${Position}`, values: [File, Position] }
  }
  const { clause } = await endOfLogAfter('DO 1')
  await replica.pool.query(
    `CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = ${primary.server.port}, MASTER_USER = 'root', ${clause}`,
  )

  const runAndReplay = async (sql: string) => {
    const { clause, values } = await endOfLogAfter(sql)
    await replica.pool.query(`STOP SLAVE; START SLAVE UNTIL ${clause}; DO MASTER_POS_WAIT(?, ?)`, values)
  }
  return { primary, replica, runAndReplay }
}

// MySQL has renamed the statements that control a replica.
describe.skipIf(isMysql)('a follower that meets a MariaDB replica', () => {
  it.each([
    { lacks: 'the latest batch', hasChangeLog: true },
    { lacks: 'the tables of the change log', hasChangeLog: false },
  ])('a row that was loaded while the replica lacked $lacks is dropped afterwards', async ({ hasChangeLog }) => {
    captureWarnings() // silences the warning about the missing tables
    const { primary, replica, runAndReplay } = await startPrimaryAndReplica()
    // Unlike root, `app` cannot write to a read-only server.
    await runAndReplay(`CREATE USER app@'127.0.0.1'; GRANT ALL ON test.* TO app@'127.0.0.1';
      CREATE TABLE users (id INT PRIMARY KEY, name TEXT); INSERT INTO users VALUES (1, 'old')`)
    const address = await ServerProxy.start(primary.server)
    const pool = primary.server.pool({ user: 'app', port: address.port })
    onTestFinished(async () => {
      await pool.end()
      await address.stop()
    })

    // With a `store`, the cache keeps serving while its follower is behind, as it does with Redis.
    const cache = openCache({ store: new MemoryCacheStore(systemClock, new MemoryBudget(2 ** 26)) })
    const load = async () =>
      (await replica.pool.query<RowDataPacket[]>('SELECT name FROM users WHERE id = 1'))[0][0]?.name
    const users = cache.namespace('users', { ...NO_EXPIRY, load })
    const handledIds: number[] = []
    const follow = () =>
      cache.follow(mysqlChanges(pool), { users: (row) => handledIds.push(row.id) && users.invalidate(row.id) })

    // As on any busy table, the replica stops at a point where a change is waiting in the inbox.
    await (await follow()).close()
    if (hasChangeLog) await runAndReplay("INSERT INTO users VALUES (2, 'other')")
    await follow()
    await primary.pool.query("UPDATE users SET name = 'new' WHERE id = 1")
    await waitUntil('the change', () => handledIds.includes(1))
    // A later change is handled only after the checkpoint of the earlier one has been written.
    await primary.pool.query("INSERT INTO users VALUES (3, 'later')")
    await waitUntil('the next change', () => handledIds.includes(3))

    address.moveTo(replica.server)
    await primary.pool.query('KILL USER app')
    // A poll can report twice: for its repair, and then for its read.
    const countRejections = () =>
      cache.events.filter((event) => event.type === 'follow-failed' && /replica/.test(String(event.cause))).length
    await waitUntil('a whole poll of the replica', () => countRejections() >= 3)
    expect(await users.get(1)).toBe('old')

    await runAndReplay('DO 1')
    await replica.pool.query('STOP SLAVE; SET GLOBAL read_only = 0')
    await waitUntil('the new name', async () => (await users.get(1)) === 'new')
  })
})
