// After a failover, Holdfast terminates the pool's connections to the read-only server. postgres.js 3 keeps the error
// of a terminated connection, which makes `sql.end()` hang and the next query fail, so Holdfast reopens each one.
// These tests check that the pool stays intact. A proxy stands for the database's address, which moves to the primary.
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { connect } from 'node:net'
import postgres from 'postgres'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { deferred } from '../../../../src/core/deferred.js'
import { probeAndEvictStandbys } from '../../../../src/stores/postgres/driver/failover.js'
import { postgresJsAdapter } from '../../../../src/stores/postgres/driver/postgres-js.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { CertificateAuthority } from '../../../servers/certificates.js'
import { createServerFolder, removeFolder, serverUser } from '../../../servers/folders.js'
import { freePort } from '../../../servers/ports.js'
import { PostgresServer } from '../../../servers/postgres.js'
import { ORMS_FOLDER } from '../../shared/sql/opened-orm.js'
import { HOUR_MS } from '../harness.js'

const Sentry = createRequire(ORMS_FOLDER)('@sentry/core')
const OPEN_CONNECTIONS = 3
const POOL_SIZE = 6

let authority: CertificateAuthority
let folder: string
let primary: PostgresServer
let standby: PostgresServer

beforeAll(async () => {
  // Without a DSN, the client sends nothing.
  Sentry.setCurrentClient(
    new Sentry.ServerRuntimeClient({ tracesSampleRate: 1, integrations: [], stackParser: () => [] }),
  )

  authority = new CertificateAuthority()
  folder = createServerFolder('tls', serverUser())
  const { cert, key } = authority.issueInto(folder)
  const settings = ['ssl = on', `ssl_cert_file = '${cert}'`, `ssl_key_file = '${key}'`]
  primary = await PostgresServer.start({ settings })
  standby = await PostgresServer.start({ settings, standbyOf: { primary, name: 'other' } })
})

afterAll(async () => {
  await standby?.stop()
  await primary?.stop()
  authority.remove()
  removeFolder(folder)
})

const runConcurrently = <T>(count: number, run: () => PromiseLike<T>) => Promise.all(Array.from({ length: count }, run))

/** Opens a pool whose open connections lead to the standby, while new ones will lead to the primary. */
async function openStalePool(options: postgres.Options<Record<string, never>> = {}, openCount = OPEN_CONNECTIONS) {
  const address = { port: standby.port }
  const proxy = await tcpProxy(address)
  onTestFinished(() => proxy.close())
  const sql = postgres(`postgres://postgres@${proxy.host}:${proxy.port}/postgres`, { max: POOL_SIZE, ...options })
  onTestFinished(() => sql.end({ timeout: 0 }))

  await runConcurrently(openCount, () => sql`select 1`)
  address.port = primary.port
  return { sql, proxy }
}

/** Terminates the connections to the standby. Resolves with the kind of server that the pool reaches afterwards. */
function replaceConnections(sql: postgres.Sql): Promise<unknown> {
  const sinceMonoMs = systemClock.monoMs()
  return probeAndEvictStandbys(postgresJsAdapter(sql, systemClock), systemClock, {
    sinceMonoMs,
    deadlineMonoMs: sinceMonoMs + HOUR_MS,
  })
}

const unwrapped = (sql: postgres.Sql) => sql
const withSentry = (sql: postgres.Sql): postgres.Sql =>
  Sentry.instrumentPostgresJsSql(sql, { requireParentSpan: false })

describe.each([
  ['without TLS', false, unwrapped],
  ['over TLS', 'require', unwrapped],
  ["behind Sentry's Proxy", false, withSentry],
] as const)('a pool whose connections were replaced %s', (_, ssl, wrap) => {
  it('the pool has opened one new connection for each terminated one, and sql.end() resolves', async () => {
    const { sql, proxy } = await openStalePool({ ssl })

    expect(await replaceConnections(wrap(sql))).toBe('primary')
    await sql.end()

    expect(proxy.counts.accepted).toBe(2 * OPEN_CONNECTIONS)
  })

  it('every connection of the pool can be reserved, and leads to the primary', async () => {
    const { sql } = await openStalePool({ ssl })

    await replaceConnections(wrap(sql))

    for (const connection of await runConcurrently(POOL_SIZE, () => sql.reserve())) {
      const [row] =
        await connection`select pg_is_in_recovery() as standby, ssl from pg_stat_ssl where pid = pg_backend_pid()`
      expect(row).toEqual({ standby: false, ssl: ssl !== false })
    }
  })
})

it('a connection that the pool reopens for a waiting query is not opened twice', async () => {
  const { sql, proxy } = await openStalePool({ max: 1 })

  const replaced = replaceConnections(sql)
  // The waiting query can get the error of the ended session, but it must settle.
  await Promise.allSettled([sql`select 1`])

  expect(await replaced).toBe('primary')
  expect(proxy.counts.accepted).toBe(2) // the original connection and its replacement
  await sql.end()
})

it('only the first reopening is awaited, so that the delays of slow connections do not add up', async () => {
  const { sql, proxy } = await openStalePool()
  // Every connection attempt but the first hangs until the end of the test.
  const laterAttempts = deferred<void>()
  const steps: string[] = []
  async function socket() {
    const isFirst = !steps.includes('connect')
    steps.push('connect')
    if (!isFirst) await laterAttempts.promise
    return connect(proxy.port, proxy.host)
  }

  // Only the driver may see the socket function, because Holdfast leaves a pool that has one alone.
  const optionsWithoutSocket = { ...sql.options }
  Object.assign(sql.options, { socket, debug: () => steps.push('query') })
  const replaced = replaceConnections(
    new Proxy(sql, { get: (_, key) => (key === 'options' ? optionsWithoutSocket : Reflect.get(sql, key)) }),
  )

  await expect.poll(() => steps.filter((step) => step === 'connect').length).toBe(OPEN_CONNECTIONS)
  expect(await replaced).toBe('primary')
  // The second probe was not sent before the first reopening.
  expect(steps.slice(0, 3)).toEqual(['query', 'connect', 'query'])

  laterAttempts.resolve()
  await sql.end()
})

it("while the address refuses connections, failed reopenings do not add up in the driver's backoff", async () => {
  // The driver passes `backoff` its count of consecutive failures. This one records the count, and adds no delay.
  const failureCounts: number[] = []
  const { sql } = await openStalePool(
    { backoff: (failuresInARow) => failureCounts.push(failuresInARow) && 0 },
    POOL_SIZE,
  )
  sql.options.port[0] = await freePort()

  expect(await replaceConnections(sql)).toBe('standby')

  expect(failureCounts.length).toBeGreaterThan(POOL_SIZE)
  // Only the last two reopenings and the final probe, which finds no open connection, can count together.
  expect(Math.max(...failureCounts)).toBeLessThanOrEqual(3)
})

it('a pool whose socket function fails during the replacement still has connections afterwards', async () => {
  const { sql, proxy } = await openStalePool({ max: OPEN_CONNECTIONS })
  let port = await freePort() // refuses connections
  async function socket() {
    const newSocket = connect(port, proxy.host)
    await once(newSocket, 'connect')
    return newSocket
  }
  Object.assign(sql.options, { socket })

  const replaced = replaceConnections(sql)
  await expect.poll(() => Promise.race([replaced, 'pending'])).toBe('standby')

  port = proxy.port
  // Each connection first reports the error of its ended session.
  await expect.poll(async () => (await sql`select pg_is_in_recovery() as standby`)[0]).toEqual({ standby: false })
})

type Unsafe = (text: string, values?: never[], options?: { onexecute?(connection: object): unknown }) => unknown

/** Replaces the connections through the given `unsafe`. Returns each `select 1` that Holdfast sent to reopen one. */
async function collectReopenings(sql: postgres.Sql, unsafe: Unsafe): Promise<string[]> {
  const sent: string[] = []
  const recordingUnsafe: Unsafe = (text, ...rest) => sent.push(text) && unsafe(text, ...rest)
  const wrapped = new Proxy(sql, { get: (_, key) => (key === 'unsafe' ? recordingUnsafe : Reflect.get(sql, key)) })

  expect(await replaceConnections(wrapped)).toBe('primary')
  return sent.filter((text) => text === 'select 1')
}

/** Wraps `unsafe`, so that the connection that it passes to `onexecute` has no `member`. */
const hideConnectionMember =
  (member: string) =>
  (unsafe: Unsafe): Unsafe =>
  (text, values, options) =>
    unsafe(text, values, { onexecute: (connection) => options?.onexecute?.({ ...connection, [member]: undefined }) })

it.each<[string, (unsafe: Unsafe) => Unsafe]>([
  ['onexecute', (unsafe) => (text, values) => unsafe(text, values)],
  // `async` replaces the driver's statement with an ordinary promise.
  ['handler', (unsafe) => async (text, values, options) => unsafe(text, values, options)],
  ['queue', hideConnectionMember('queue')],
  ['connect', hideConnectionMember('connect')],
])('without the private member %s of the driver, Holdfast reaches the primary and reopens nothing', async (_, wrap) => {
  const { sql } = await openStalePool()

  expect(await collectReopenings(sql, wrap(sql.unsafe as Unsafe))).toEqual([])
})

it('Holdfast reopens no connection of a pool with target_session_attrs, which chooses its own server', async () => {
  const { sql } = await openStalePool()
  sql.options.target_session_attrs = 'read-write'

  expect(await collectReopenings(sql, sql.unsafe as Unsafe)).toEqual([])
})

it('Holdfast reopens no connection of a pool with several hosts, which chooses its own server', async () => {
  const { sql, proxy } = await openStalePool()
  sql.options.host.push(proxy.host)
  sql.options.port.push(proxy.port)

  expect(await collectReopenings(sql, sql.unsafe as Unsafe)).toEqual([])
})
