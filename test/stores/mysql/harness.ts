// Shared by the tests of the MySQL store: a server, pools and stores that are closed after each test, and requests.
import type { Pool, PoolOptions } from 'mysql2/promise'
import { afterAll, afterEach, beforeAll } from 'vitest'
import { type MysqlStore, type MysqlStoreOptions, mysqlStore } from '../../../src/stores/mysql/index.js'
import { type TcpProxy, tcpProxy } from '../../../src/testing/proxy.js'
import { MysqlServer, type MysqlServerOptions } from '../../servers/mysql.js'

export { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant } from '../shared/requests.js'

let nameCount = 0
/** A name that no other test of this process uses. */
export const uniqueName = (prefix = 'key') => `${prefix}_${++nameCount}`

/** The error with which a promise rejects. Throws if it resolves. */
export const expectRejection = (promise: Promise<unknown>): Promise<unknown> =>
  promise.then(
    (value) => {
      throw new Error(`should have rejected, but gave ${JSON.stringify(value)}`)
    },
    (error) => error,
  )

/** A server for the tests of one `describe`, and everything that they open on it. */
export class MysqlFixture {
  #server: MysqlServer | undefined
  #cleanups: (() => unknown)[] = []
  #sharedPool: Pool | undefined

  static forSuite(options: MysqlServerOptions = {}): MysqlFixture {
    const fixture = new MysqlFixture()
    beforeAll(async () => {
      fixture.#server = await MysqlServer.start(options)
    })
    afterEach(() => fixture.closeOpened())
    afterAll(async () => {
      await fixture.closeOpened()
      await fixture.#server?.stop()
    })
    return fixture
  }

  get server(): MysqlServer {
    if (this.#server === undefined) throw new Error('the server has not been started')
    return this.#server
  }

  createPool(options: PoolOptions = {}): Pool {
    const pool = this.server.pool(options)
    this.#cleanups.push(() => pool.end().catch(() => {})) // A test may have broken its connections.
    return pool
  }

  /** A pool with the default options. Each test gets a new one, which ends with that test. */
  get sharedPool(): Pool {
    this.#sharedPool ??= this.createPool()
    return this.#sharedPool
  }

  /** Unless `options` names a table, all stores on this server share the default table. */
  createStore(options: MysqlStoreOptions = {}, pool = this.sharedPool): MysqlStore {
    const store = mysqlStore(pool, options)
    this.#cleanups.push(() => store.close())
    return store
  }

  async startProxy(): Promise<TcpProxy> {
    const proxy = await tcpProxy({ port: this.server.port })
    this.#cleanups.push(() => proxy.close())
    return proxy
  }

  async closeOpened(): Promise<void> {
    const cleanups = this.#cleanups.reverse()
    this.#cleanups = []
    this.#sharedPool = undefined
    await Promise.all(cleanups.map(async (cleanUp) => cleanUp()))
  }
}

/** Opens a transaction that keeps the row of a key locked until `end` is called. */
export async function lockRow(pool: Pool, key: string, table = 'holdfast_lease'): Promise<{ end(): Promise<void> }> {
  const connection = await pool.getConnection()
  await connection.beginTransaction()
  await connection.query(`SELECT * FROM \`${table}\` WHERE lease_key = ? FOR UPDATE`, [Buffer.from(key)])

  return {
    async end() {
      await connection.rollback()
      connection.release()
    },
  }
}
