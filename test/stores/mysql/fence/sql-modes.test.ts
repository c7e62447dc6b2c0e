// The fence runs on the application's connections, so its statements must mean the same under every sql_mode.
import type { RowDataPacket } from 'mysql2/promise'
import { it } from 'vitest'
import { LeaseLostError, StaleTokenError } from '../../../../src/core/errors.js'
import { IDLE_LIMIT_OPTION } from '../../../../src/fence/wait-monitor.js'
import { mysqlFence, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK, RECENT_TOKEN } from '../../../fence/prune-cases.js'
import { isMysql } from '../../../servers/mysql.js'
import { acquireOrThrow, MysqlFixture, makeGrant, uniqueName } from '../harness.js'

const fixture = MysqlFixture.forSuite()

const SQL_MODES = [
  '',
  'TRADITIONAL',
  'NO_BACKSLASH_ESCAPES',
  'ANSI,ONLY_FULL_GROUP_BY,HIGH_NOT_PRECEDENCE,NO_UNSIGNED_SUBTRACTION,PAD_CHAR_TO_FULL_LENGTH',
  // Only MariaDB has these modes.
  ...(isMysql ? [] : ['EMPTY_STRING_IS_NULL,STRICT_ALL_TABLES', 'SIMULTANEOUS_ASSIGNMENT', 'ORACLE', 'MSSQL']),
]
/** The meaning of quotes and backslashes depends on the sql_mode. */
const QUOTED_KEY = `it's "a\\b"`

it.concurrent.for(SQL_MODES)('with sql_mode "%s", every method of the fence works', async (mode, context) => {
  const { expect, onTestFinished } = context
  const database = uniqueName('mode')
  const admin = fixture.server.pool()
  await admin.query(`CREATE DATABASE ${database}`).finally(() => admin.end())

  const pool = fixture.server.pool({ database })
  pool.pool.on('connection', (connection) => connection.query(`SET sql_mode = '${mode}'`))
  const store = mysqlStore(pool)
  onTestFinished(() => store.close().then(() => pool.end()))
  // With an idle limit of 1 ms, a new holder terminates an idle transaction without a long wait.
  const options = { concurrent: true, [IDLE_LIMIT_OPTION]: 1 }
  const fence = mysqlFence(options)

  // `transaction` admits a higher token and the same grant again, and rejects a lower token and another claim.
  for (const key of [QUOTED_KEY, 'mail:1', 'mail:2']) await fence.transaction(pool, grantWithToken(key, OLD_TOKEN))
  await fence.transaction(pool, grantWithToken('mail:2', RECENT_TOKEN))
  await fence.transaction(pool, grantWithToken('mail:2', RECENT_TOKEN))
  await expect(fence.transaction(pool, grantWithToken('mail:2', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  await expect(fence.transaction(pool, makeGrant('mail:2', 'rival', RECENT_TOKEN))).rejects.toThrow(StaleTokenError)

  // `prune` deletes mail:1, and then the quoted key.
  expect(await fence.prune(pool, { ...OLDER_THAN_A_WEEK, prefix: 'mail:' })).toBe(1)
  expect(await fence.prune(pool, OLDER_THAN_A_WEEK)).toBe(1)

  // `install` accepts the existing table.
  await fence.install(pool)

  // `admit` terminates the idle transaction of the previous holder.
  const frozenTx = await pool.getConnection()
  const nextTx = await pool.getConnection()
  for (const tx of [frozenTx, nextTx]) await tx.beginTransaction()
  await fence.admit(frozenTx, grantWithToken(QUOTED_KEY, 5))
  await fence.admit(nextTx, grantWithToken(QUOTED_KEY, 6))
  await expect(frozenTx.commit()).rejects.toThrow()
  await nextTx.commit()
  const [rows] = await pool.query<RowDataPacket[]>('SELECT token FROM holdfast_fence ORDER BY token')
  expect(rows).toEqual([{ token: 6 }, { token: RECENT_TOKEN }])

  // `whileHeld` accepts only the current lease.
  const heldGrant = makeGrant(QUOTED_KEY, 'a', await acquireOrThrow(store, QUOTED_KEY, 'a'))
  await nextTx.beginTransaction()
  await fence.whileHeld(nextTx, heldGrant)
  await expect(fence.whileHeld(nextTx, { ...heldGrant, token: heldGrant.token - 1 })).rejects.toThrow(LeaseLostError)
  await nextTx.commit()

  // `predicate` lets the holder write, and `trigger` rejects a lower token.
  await pool.query('CREATE TABLE prices (fence BIGINT)')
  await pool.query('INSERT INTO prices VALUES (NULL)')
  await pool.query(fence.trigger({ table: 'prices' }))
  const { set, where, value } = fence.predicate(heldGrant)
  const [updateResult] = await pool.query(`UPDATE prices SET ${set} WHERE ${where}`, [value, value])
  expect(updateResult).toMatchObject({ affectedRows: 1 })
  await expect(pool.query('UPDATE prices SET fence = 1')).rejects.toThrow('stale token')
})
