// The fence runs on the application's connections, so its statements must mean the same under every sql_mode.
import type { RowDataPacket } from 'mysql2/promise'
import { it } from 'vitest'
import { LeaseLostError, StaleTokenError } from '../../../../src/core/errors.js'
import { IDLE_LIMIT_OPTION } from '../../../../src/fence/wait-monitor.js'
import { mysqlFence, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK, RECENT_TOKEN } from '../../../fence/prune-cases.js'
import { isMysql } from '../../../servers/mysql.js'
import { acquireOrThrow, MysqlFixture, makeGrant, uniqueName } from '../harness.js'

const bench = MysqlFixture.forSuite()

const MODES = [
  '',
  'TRADITIONAL',
  'NO_BACKSLASH_ESCAPES',
  'ANSI,ONLY_FULL_GROUP_BY,HIGH_NOT_PRECEDENCE,NO_UNSIGNED_SUBTRACTION,PAD_CHAR_TO_FULL_LENGTH',
  ...(isMysql ? [] : ['EMPTY_STRING_IS_NULL,STRICT_ALL_TABLES', 'SIMULTANEOUS_ASSIGNMENT', 'ORACLE', 'MSSQL']),
]
const KEY = `it's "a\\b"`

it.concurrent.for(MODES)('with sql_mode "%s", every method of the fence works', async (mode, context) => {
  const { expect, onTestFinished } = context
  const database = uniqueName('mode')
  const plain = bench.server.pool()
  await plain.query(`CREATE DATABASE ${database}`).finally(() => plain.end())
  const pool = bench.server.pool({ database })
  pool.pool.on('connection', (one) => one.query(`SET sql_mode = '${mode}'`))
  const store = mysqlStore(pool)
  onTestFinished(() => store.close().then(() => pool.end()))
  const options = { concurrent: true, onEvent() {}, [IDLE_LIMIT_OPTION]: 1 }
  const fence = mysqlFence(options)

  for (const key of [KEY, 'mail:1', 'mail:2']) await fence.transaction(pool, grantWithToken(key, OLD_TOKEN))
  await fence.transaction(pool, grantWithToken('mail:2', RECENT_TOKEN))
  await fence.transaction(pool, grantWithToken('mail:2', RECENT_TOKEN))
  await expect(fence.transaction(pool, grantWithToken('mail:2', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  await expect(fence.transaction(pool, makeGrant('mail:2', 'rival', RECENT_TOKEN))).rejects.toThrow(StaleTokenError)
  expect([
    await fence.prune(pool, { ...OLDER_THAN_A_WEEK, prefix: 'mail:' }),
    await fence.prune(pool, OLDER_THAN_A_WEEK),
  ]).toEqual([1, 1])
  await fence.install(pool)

  const [frozen, next] = [await pool.getConnection(), await pool.getConnection()]
  for (const tx of [frozen, next]) await tx.beginTransaction()
  await fence.admit(frozen, grantWithToken(KEY, 5))
  await fence.admit(next, grantWithToken(KEY, 6))
  await expect(frozen.commit()).rejects.toThrow()
  await next.commit()
  const [rows] = await pool.query<RowDataPacket[]>('SELECT token FROM holdfast_fence ORDER BY token')
  expect(rows).toEqual([{ token: 6 }, { token: RECENT_TOKEN }])

  const held = makeGrant(KEY, 'a', await acquireOrThrow(store, KEY, 'a'))
  await next.beginTransaction()
  await fence.whileHeld(next, held)
  await expect(fence.whileHeld(next, { ...held, token: held.token - 1 })).rejects.toThrow(LeaseLostError)
  await next.commit()

  await pool.query('CREATE TABLE prices (fence BIGINT)')
  await pool.query('INSERT INTO prices VALUES (NULL)')
  await pool.query(fence.trigger({ table: 'prices' }))
  const { set, where, value } = fence.predicate(held)
  expect((await pool.query(`UPDATE prices SET ${set} WHERE ${where}`, [value, value]))[0]).toMatchObject({
    affectedRows: 1,
  })
  await expect(pool.query('UPDATE prices SET fence = 1')).rejects.toThrow('stale token')
})
