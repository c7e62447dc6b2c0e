// `mysqlHoldfast` on a real server.
import callbackApi from 'mysql2'
import mysql from 'mysql2/promise'
import { beforeAll, expect, it } from 'vitest'
import { mysqlHoldfast } from '../../src/setup/index.js'
import { mysqlRecords, mysqlStore } from '../../src/stores/mysql/index.js'
import { MysqlFixture } from '../stores/mysql/harness.js'
import { makeUniqueGrant } from '../stores/shared/sql/lock-waits.js'
import { closeAfterTest, HOST, PASSWORD, setupCases } from './cases.js'
import { sqlSetupCases } from './sql-cases.js'

const fixture = MysqlFixture.forSuite()
const query = async (sql: string) => (await fixture.sharedPool.query(sql))[0] as unknown[]
beforeAll(() => query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)'))

// Without TLS, mysql2 sends a password to MySQL only if it may fetch the server's key.
const urlOf = (login = 'root') => `mysql://${login}@${HOST}:${fixture.server.port}/test?allowPublicKeyRetrieval=true`

setupCases({
  kind: 'mysql',
  server: () => fixture.server,
  url: urlOf,
  wrongUrl: () => urlOf(`nobody:${PASSWORD}`),
  loginError: /Access denied for user 'nobody'/,
  setUp: (url, options) => mysqlHoldfast(mysql, url, options),
  construct: () => ({ store: mysqlStore(fixture.sharedPool), records: mysqlRecords(fixture.sharedPool) }),
})

sqlSetupCases({
  kind: 'mysql',
  url: urlOf,
  setUp: (url, database, options) =>
    mysqlHoldfast(mysql, typeof url === 'string' ? { uri: url, connectionLimit: 1 } : url, { database, ...options }),
  connect: (pool) => (pool as mysql.Pool).getConnection(),
  query,
  async createRestrictedUser(database) {
    await query(`CREATE DATABASE ${database}`)
    await query('CREATE USER restricted')
    await query('GRANT SELECT ON test.* TO restricted')
    await query(`GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON ${database}.* TO restricted`)
    return urlOf('restricted')
  },
})

it('mysqlHoldfast rejects the module with the callback API', () => {
  expect(() => mysqlHoldfast(callbackApi as never, urlOf())).toThrow("import mysql from 'mysql2/promise'")
})

it('close succeeds after Kysely has ended the pool through the callback API', async () => {
  const { pool, close } = mysqlHoldfast(mysql, urlOf())
  await pool.query('SELECT 1')

  await new Promise((resolve) => pool.pool.end(resolve))

  await expect(close()).resolves.toBeUndefined()
})

it('the admit that installs the fence still refuses a transaction that has read a table', async () => {
  const { pool, fence } = closeAfterTest(mysqlHoldfast(mysql, urlOf(), { database: 'read_first' }))
  const tx = await pool.getConnection()
  await tx.beginTransaction()
  await tx.query('SELECT * FROM notes')

  await expect(fence.admit(tx, makeUniqueGrant())).rejects.toThrow('call admit first')
})
