// The cases that the pools of `postgresHoldfast` and `mysqlHoldfast` must both pass, with the oldest and the newest
// driver. They also fail if a driver changes a private member that the setup uses.
import { readFileSync } from 'node:fs'
import { Socket } from 'node:net'
import { afterAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import type { HoldfastOptions } from '../../src/setup/index.js'
import { captureWarningsWithCode } from '../core/expected-warnings.js'
import { ServerProxy } from '../servers/address.js'
import { CertificateAuthority } from '../servers/certificates.js'
import { createServerFolder, removeFolder, serverUser } from '../servers/folders.js'
import { createSkippingClock } from '../servers/skipping-clock.js'
import { waitUntil } from '../servers/waiting.js'
import { closeAfterTest, errorOf, PASSWORD, PATIENT, printed } from './cases.js'
import type { Connection, SqlHoldfast } from './sql-cases.js'

const HOUR_MS = 3_600_000

export interface PoolSubject {
  /** A server that accepts connections with and without TLS, and has the table `notes (id)`. */
  server(): { readonly port: number }
  /** Its certificate comes from this authority, and names only 127.0.0.1. */
  readonly caFile: string
  urlAt(port: number): string
  /** `settings` are further options of the driver's pool. */
  setUp(url: string, settings?: object, options?: HoldfastOptions): SqlHoldfast
  connect(pool: SqlHoldfast['pool']): Promise<Connection>
  /** Closes a borrowed connection in the driver's orderly way. */
  discard(connection: Connection): void
  /** Runs a statement as an administrator, and returns its rows. */
  query(sql: string): Promise<unknown[]>
  /** Returns a row for each running statement that begins with `sql`. */
  findRunning(sql: string): Promise<unknown[]>
}

/** Creates a server's certificate, which is removed after the tests of the file. */
export function createCertificate(): { cert: string; key: string; caFile: string } {
  const authority = new CertificateAuthority()
  const folder = createServerFolder('tls', serverUser())
  afterAll(() => {
    authority.remove()
    removeFolder(folder)
  })
  return { ...authority.issueInto(folder), caFile: authority.file('ca.pem') }
}

/** Spies on a method of all sockets until the test ends. */
function spyOnSockets<Name extends 'connect' | 'setKeepAlive' | 'unref'>(name: Name) {
  const spy = vi.spyOn(Socket.prototype, name as 'unref')
  onTestFinished(() => spy.mockRestore())
  return spy
}

let noteCount = 0

export function poolCases(subject: PoolSubject): void {
  const url = () => subject.urlAt(subject.server().port)
  const open = (settings = {}, search = '') =>
    closeAfterTest(subject.setUp(url() + search, settings, { leases: PATIENT }))

  async function startProxy(): Promise<ServerProxy> {
    const proxy = await ServerProxy.start(subject.server())
    onTestFinished(() => proxy.stop())
    return proxy
  }

  const useBothPools = ({ leases, pool }: SqlHoldfast) =>
    leases.hold('both-pools', { waitMs: 0 }, () => pool.query('select 1'))

  describe('TLS', () => {
    /** Uses both pools, and returns whether a proxy could read any SQL. */
    async function isReadable(search: string, settings = {}): Promise<boolean> {
      const proxy = await startProxy()
      let hasReadSql = false
      void proxy.stallAt(/select |holdfast_/i).then(({ resume }) => {
        hasReadSql = true
        resume()
      })
      const fullUrl = `${subject.urlAt(proxy.port)}?${search.replace('=CA', `=${subject.caFile}`)}`
      const holdfast = subject.setUp(fullUrl, settings, { leases: PATIENT })
      await useBothPools(holdfast).finally(holdfast.close)
      return hasReadSql
    }

    it.each([
      'ssl-mode=REQUIRED',
      'sslmode=no-verify',
      'useSSL=true',
      'ssl-mode=VERIFY_CA&ssl-ca=CA',
      'ssl-mode=VERIFY_IDENTITY&ssl-ca=CA',
    ])('with ?%s, both pools encrypt', async (search) => {
      expect(await isReadable(search)).toBe(false)
    })

    it.each(['ssl-mode=DISABLED', 'ssl-mode=PREFERRED', 'ssl-mode='])(
      'with ?%s, the pools need no TLS',
      async (search) => {
        // mysql2 prints that it ignores the parameter.
        const printing = vi.spyOn(console, 'error').mockImplementation(() => {})
        onTestFinished(() => printing.mockRestore())

        expect(await isReadable(search)).toBe(true)
      },
    )

    it.each(['sslaccept=strict', 'tls=true'])('with ?%s, an unknown certificate is rejected', async (search) => {
      await expect(open({}, `?${search}`).pool.query('select 1')).rejects.toThrow(/certificate/)
    })

    it('with VERIFY_IDENTITY, a certificate for another host is rejected', async () => {
      const otherUrl = `${url().replace('127.0.0.1', 'localhost')}?ssl-mode=VERIFY_IDENTITY&ssl-ca=${subject.caFile}`

      await expect(closeAfterTest(subject.setUp(otherUrl)).pool.query('select 1')).rejects.toThrow(/does not match/)
    })

    it('the URL neither weakens nor tightens the check of an ssl setting', async () => {
      const printing = vi.spyOn(console, 'error').mockImplementation(() => {})
      onTestFinished(() => printing.mockRestore())
      const strict = open({ ssl: { rejectUnauthorized: true } }, '?ssl-mode=REQUIRED')

      await expect(strict.pool.query('select 1')).rejects.toThrow(/certificate/)
      expect(await isReadable('tls=true', { ssl: { ca: readFileSync(subject.caFile), host: '127.0.0.1' } })).toBe(false)
    })

    it('a URL that asks for TLS overrides ssl: false', async () => {
      expect(await isReadable('ssl-mode=REQUIRED', { ssl: false })).toBe(false)
    })

    it.each([
      ['ssl-mode=maybe', /must be one of .*; got "ssl-mode"/],
      ['ssl-mode=VERIFY_CA&ssl-ca=/missing.pem', /must be the path of a readable file .*; got "ssl-ca"/],
    ])('the setup call refuses ?%s, without revealing the password', async (search, message) => {
      const error = await errorOf(() => subject.setUp(`${url().replace('@', `:${PASSWORD}@`)}?${search}`))

      expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'connection' })
      expect(error.message).toMatch(message)
      expect(printed(error)).not.toContain(PASSWORD)
    })
  })

  it('the connections of both pools start TCP keepalive after ten seconds', async () => {
    const setKeepAlive = spyOnSockets('setKeepAlive')
    const { leases, pool } = open()

    await pool.query('select 1')
    expect(setKeepAlive).toHaveBeenLastCalledWith(true, 10_000)

    setKeepAlive.mockClear()
    await leases.hold('keepalive', () => {})
    expect(setKeepAlive).toHaveBeenCalledWith(true, 10_000)
  })

  it('a borrowed connection that ends gives up its place in the pool, even if it is never released', async () => {
    const proxy = await startProxy()
    const { pool } = closeAfterTest(subject.setUp(subject.urlAt(proxy.port)))
    await subject.connect(pool)
    const queued = pool.query('select 1')

    proxy.silence()
    proxy.closeHalfOpen()

    await expect(queued).resolves.toBeDefined()
  })

  describe('close', () => {
    /** Its `close` waits an hour for jobs and queries, which `skipUntilSettled` skips. */
    function openWithClock(address = url()) {
      const clock = createSkippingClock()
      const holdfast = subject.setUp(address, {}, { leases: { ...PATIENT, drainMs: HOUR_MS, clock } })

      async function skipUntilSettled(promise: Promise<unknown>, stepMs: number): Promise<void> {
        let isSettled = false
        void Promise.allSettled([promise]).then(() => (isSettled = true))
        await waitUntil('close has settled', () => {
          clock.skip(stepMs)
          return isSettled
        })
      }
      return { ...holdfast, clock, skipUntilSettled }
    }

    /** Returns an insert that waits for another transaction, until `unblock` or the end of the test. */
    async function prepareBlockedInsert() {
      const id = `pool-${++noteCount}`
      const sql = `insert into notes values ('${id}')`
      const blocker = await subject.connect(open().pool)
      await blocker.query('begin')
      await blocker.query(sql)

      const unblock = () => blocker.query('rollback')
      onTestFinished(async () => void (await unblock().finally(() => blocker.release())))
      const isRunning = () => waitUntil('the insert runs', async () => (await subject.findRunning(sql)).length > 0)
      return { id, sql, unblock, isRunning }
    }

    const waitUntilEnding = (pool: SqlHoldfast['pool']) =>
      waitUntil('the pool is ending', () => {
        let isRefused = false
        // While the pool is still open, this query just queues.
        pool.query('select 1').catch(() => (isRefused = true))
        return new Promise((resolve) => setImmediate(() => resolve(isRefused)))
      })

    it('close cuts off the query of a job that outlasts drainMs', async () => {
      captureWarningsWithCode('HOLDFAST_LEASE_LOST')
      const insert = await prepareBlockedInsert()
      const { leases, pool, close, clock } = openWithClock()
      const outcome = deferred<Error>()
      const job = () => errorOf(() => pool.query(insert.sql)).then(outcome.resolve)
      leases.hold(insert.id, { ttlMs: 10 * HOUR_MS }, job).catch(() => {})
      await insert.isRunning()

      const closing = errorOf(close)
      clock.skip(HOUR_MS)

      expect(await closing).toMatchObject({ code: 'DRAIN_TIMEOUT' })
      expect((await outcome.promise).message).toMatch(/Connection (terminated|lost)/)
    })

    it("close waits for the application's own write", async () => {
      const insert = await prepareBlockedInsert()
      const { pool, close, clock } = openWithClock()
      const writing = pool.query(insert.sql)
      await insert.isRunning()

      const closing = close()
      await waitUntilEnding(pool)
      clock.skip(HOUR_MS / 2)
      await insert.isRunning()
      await insert.unblock()

      await Promise.all([writing, closing])
      expect(await subject.query(`select id from notes where id = '${insert.id}'`)).toHaveLength(1)
    })

    it("close ends with an error if the application's query never gets a response", async () => {
      const proxy = await startProxy()
      const { pool, close, skipUntilSettled } = openWithClock(subject.urlAt(proxy.port))
      const stalled = proxy.stallAt(/unanswered/)
      const querying = errorOf(() => pool.query("select 'unanswered'"))
      await stalled

      const closing = close()
      await skipUntilSettled(closing, HOUR_MS)

      await expect(closing).rejects.toThrow('await your queries')
      expect((await querying).message).toMatch(/Connection (terminated|lost)/)
    })

    it("an ORM's end settles after close, even if a busy connection was discarded in between", async () => {
      const proxy = await startProxy()
      const { pool, close, skipUntilSettled } = openWithClock(subject.urlAt(proxy.port))
      const connection = await subject.connect(pool)
      const stalled = proxy.stallAt(/unanswered/)
      connection.query("select 'unanswered'").catch(() => {})
      await stalled
      const ending = pool.end()

      // mysql2 then loses the callback of its `end`.
      subject.discard(connection)
      await skipUntilSettled(close(), HOUR_MS)

      await expect(ending).resolves.toBeUndefined()
    })

    it('close ends a login that the server never answers', async () => {
      const proxy = await startProxy()
      const { pool, close, skipUntilSettled } = openWithClock(subject.urlAt(proxy.port))
      const stalled = proxy.stallAt(/./)
      const querying = errorOf(() => pool.query('select 1'))
      const login = await stalled

      await skipUntilSettled(close(), HOUR_MS)

      await waitUntil('the connection is closed', () => login.isClosed)
      expect((await querying).message).toMatch(/Connection (terminated|lost)|Pool is closed/)
    })

    it('close does not forget a silent connection that the pool has dropped', async () => {
      const proxy = await startProxy()
      const unref = spyOnSockets('unref')
      const { pool, close } = subject.setUp(subject.urlAt(proxy.port))
      const connection = await subject.connect(pool)
      proxy.silence()
      subject.discard(connection)

      await close()

      expect((unref.mock.contexts as Socket[]).map(({ remotePort }) => remotePort)).toContain(proxy.port)
    })

    it.each([
      ['without TLS', ''],
      ['with TLS', '?ssl-mode=REQUIRED'],
    ])('%s, close succeeds on silent connections, and none keeps the process alive', async (_, search) => {
      const proxy = await startProxy()
      const connect = spyOnSockets('connect')
      const unref = spyOnSockets('unref')
      const holdfast = subject.setUp(subject.urlAt(proxy.port) + search, {}, { leases: PATIENT })
      await useBothPools(holdfast)
      const sockets = (connect.mock.contexts as Socket[]).filter(({ remotePort }) => remotePort === proxy.port)
      const ports = sockets.map(({ localPort }) => localPort)
      proxy.silence()

      await holdfast.close()

      // A TLS socket wraps the plain one, and has the same port.
      const unrefPorts = (unref.mock.contexts as Socket[]).map(({ localPort }) => localPort)
      expect(sockets.length).toBeGreaterThan(1)
      expect(sockets.filter(({ destroyed }, index) => !destroyed && !unrefPorts.includes(ports[index]))).toEqual([])
    })

    it("close succeeds while a statement of Holdfast's own pool has no response", async () => {
      const proxy = await startProxy()
      const { leases, close, skipUntilSettled } = openWithClock(subject.urlAt(proxy.port))
      await leases.hold('installed', () => {})
      const stalled = proxy.stallAt(/unanswered/)
      const inspecting = errorOf(() => leases.inspect('unanswered'))
      const connection = await stalled

      const closing = close()
      await skipUntilSettled(closing, 1_000)

      await expect(closing).resolves.toBeUndefined()
      await waitUntil('the connection is closed', () => connection.isClosed)
      expect(await inspecting).toMatchObject({ name: 'StoreError' })
    })
  })
}
