// Shared by the tests of the MySQL store: a server, pools and stores that are closed after each test, and requests.
import type { Pool, PoolOptions } from 'mysql2/promise'
import { afterAll, afterEach, beforeAll } from 'vitest'
import { type MysqlStore, type MysqlStoreOptions, mysqlStore } from '../../../src/stores/mysql/index.js'
import { type TcpProxy, tcpProxy } from '../../../src/testing/proxy.js'
import { MysqlServer, type MysqlServerOptions } from '../../servers/mysql.js'

export { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant } from '../shared/requests.js'

let names = 0
/** A name that no other test of this process uses. */
export const uniqueName = (what = 'key') => `${what}_${++names}`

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
  #closing: (() => unknown)[] = []
  #shared: Pool | undefined

  static forSuite(options: MysqlServerOptions = {}): MysqlFixture {
    const bench = new MysqlFixture()
    beforeAll(async () => {
      bench.#server = await MysqlServer.start(options)
    })
    afterEach(() => bench.closeOpened())
    afterAll(async () => {
      await bench.closeOpened()
      await bench.#server?.stop()
    })
    return bench
  }

  get server(): MysqlServer {
    if (this.#server === undefined) throw new Error('the server has not been started')
    return this.#server
  }

  createPool(options: PoolOptions = {}): Pool {
    const pool = this.server.pool(options)
    this.#closing.push(() => pool.end().catch(() => {})) // some of its connections have been cut
    return pool
  }

  /** A pool for tests that need no special one. */
  get sharedPool(): Pool {
    this.#shared ??= this.createPool()
    return this.#shared
  }

  /** A store. Unless `options` names a table, all stores of the server share one. */
  createStore(options: MysqlStoreOptions = {}, pool = this.sharedPool): MysqlStore {
    const store = mysqlStore(pool, options)
    this.#closing.push(() => store.close())
    return store
  }

  async startProxy(): Promise<TcpProxy> {
    const proxy = await tcpProxy({ port: this.server.port })
    this.#closing.push(() => proxy.close())
    return proxy
  }

  async closeOpened(): Promise<void> {
    const closing = this.#closing.reverse()
    this.#closing = []
    this.#shared = undefined
    await Promise.all(closing.map(async (close) => close()))
  }
}

/** Opens a transaction that keeps the row of a key locked. */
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
