// Shared by the tests of the Postgres store: a server, pools and stores that are closed after the tests, and requests.
import type pg from 'pg'
import { afterAll, beforeAll } from 'vitest'
import { type PostgresClient, type PostgresStoreOptions, postgresStore } from '../../../src/stores/postgres/index.js'
import { type TcpProxy, tcpProxy } from '../../../src/testing/proxy.js'
import { PostgresServer, type ServerOptions } from '../../servers/postgres.js'
import { waitUntil } from '../../servers/waiting.js'
import { createPgPool } from './clients.js'

export { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant } from '../shared/requests.js'

let nameCount = 0
/** A name that no other test of this process uses. */
export const uniqueName = (prefix = 'key') => `${prefix}_${++nameCount}`

/** The error with which a promise rejects; undefined if it resolves. */
export const captureError = (promise: Promise<unknown>): Promise<unknown> =>
  promise.then(
    () => undefined,
    (error: unknown) => error,
  )

/** Waits for the background work that a store starts after its first acquire. */
export const waitForIdlePool = (pool: pg.Pool): Promise<unknown> =>
  waitUntil('idle connections', () => pool.waitingCount === 0 && pool.idleCount === pool.totalCount)

/** A server for the tests of one `describe`, and everything that they open on it. */
export class PostgresFixture {
  #server: PostgresServer | undefined
  readonly #cleanups: (() => unknown)[] = []

  /** Starts a server before the tests of the current file or `describe`, and stops it after them. */
  static forSuite(options: ServerOptions = {}): PostgresFixture {
    const fixture = new PostgresFixture()
    beforeAll(async () => {
      fixture.#server = await PostgresServer.start(options)
    })
    afterAll(() => fixture.close())
    return fixture
  }

  get server(): PostgresServer {
    if (this.#server === undefined) throw new Error('the server has not been started')
    return this.#server
  }

  closeAfterSuite<T extends { close(): unknown }>(resource: T): T {
    this.#cleanups.push(() => resource.close())
    return resource
  }

  createPool(options: pg.PoolConfig = {}, url = this.server.url): pg.Pool {
    const pool = createPgPool(url, options)
    this.#cleanups.push(() => pool.end())
    return pool
  }

  /** A pool of one connection that hides its open transaction, so that Holdfast's statements run inside that. */
  createPoolForTransaction(): pg.Pool {
    return this.createPool({ max: 1 }).on('connect', (client) =>
      Object.assign(client, { getTransactionStatus: () => 'I' }),
    )
  }

  /** Opens a single connection, which stays open until the suite ends. */
  async connect(): Promise<pg.PoolClient> {
    const session = await this.createPool({ max: 1 }).connect()
    session.on('error', () => {})
    this.#cleanups.push(() => session.release(true))
    return session
  }

  createStore(
    options: PostgresStoreOptions = {},
    client: PostgresClient = this.createPool(),
  ): ReturnType<typeof postgresStore> {
    return this.closeAfterSuite(postgresStore(client, options))
  }

  async startProxy(): Promise<TcpProxy> {
    return this.closeAfterSuite(await tcpProxy({ port: this.server.port }))
  }

  /** The server's address through a proxy. */
  urlThrough(proxy: Pick<TcpProxy, 'port'>): string {
    return this.server.url.replace(`:${this.server.port}`, `:${proxy.port}`)
  }

  async close(): Promise<void> {
    for (const close of this.#cleanups.reverse()) await close()
    await this.#server?.stop()
  }
}
