// Holdfast ends the connections that lead to a read-only server. That must leave a pool of postgres.js 3 intact.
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
const OPEN = 3
const MAX = 6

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

const times = <T>(length: number, use: () => PromiseLike<T>) => Promise.all(Array.from({ length }, use))

/** A pool with open connections to the standby, whose address has moved to the primary. */
async function stalePool(options: postgres.Options<Record<string, never>> = {}, open = OPEN) {
  const address = { port: standby.port }
  const proxy = await tcpProxy(address)
  onTestFinished(() => proxy.close())
  const sql = postgres(`postgres://postgres@${proxy.host}:${proxy.port}/postgres`, { max: MAX, ...options })
  onTestFinished(() => sql.end({ timeout: 0 }))
  await times(open, () => sql`select 1`)
  address.port = primary.port
  return { sql, proxy }
}

function replaceConnections(sql: postgres.Sql): Promise<unknown> {
  const sinceMonoMs = systemClock.monoMs()
  return probeAndEvictStandbys(postgresJsAdapter(sql, systemClock), systemClock, {
    sinceMonoMs,
    deadlineMonoMs: sinceMonoMs + HOUR_MS,
  })
}

const plain = (sql: postgres.Sql) => sql
const traced = (sql: postgres.Sql): postgres.Sql => Sentry.instrumentPostgresJsSql(sql, { requireParentSpan: false })

describe.each([
  ['without TLS', false, plain],
  ['over TLS', 'require', plain],
  ["behind Sentry's Proxy", false, traced],
] as const)('a pool whose connections were replaced %s', (_, ssl, wrap) => {
  it('has opened one connection for each that was ended, and ends without a timeout', async () => {
    const { sql, proxy } = await stalePool({ ssl })
    expect(await replaceConnections(wrap(sql))).toBe('primary')
    await sql.end()
    expect(proxy.counts.accepted).toBe(2 * OPEN)
  })

  it('can reserve every connection, and each leads to the primary', async () => {
    const { sql } = await stalePool({ ssl })
    await replaceConnections(wrap(sql))
    for (const connection of await times(MAX, () => sql.reserve())) {
      const [row] =
        await connection`select pg_is_in_recovery() as standby, ssl from pg_stat_ssl where pid = pg_backend_pid()`
      expect(row).toEqual({ standby: false, ssl: ssl !== false })
    }
  })
})

it('a connection that the pool reopens for a waiting query is not opened twice', async () => {
  const { sql, proxy } = await stalePool({ max: 1 })
  const replaced = replaceConnections(sql)
  // The waiting query can get the error of the ended session, but it must settle.
  await Promise.allSettled([sql`select 1`])
  expect(await replaced).toBe('primary')
  expect(proxy.counts.accepted).toBe(2)
  await sql.end()
})

it('only the first reopening is awaited, so that slow logins do not add up', async () => {
  const { sql, proxy } = await stalePool()
  const laterLogins = deferred<void>()
  const steps: string[] = []
  async function socket() {
    const isFirst = !steps.includes('login')
    steps.push('login')
    if (!isFirst) await laterLogins.promise
    return connect(proxy.port, proxy.host)
  }
  // Only the driver may see the socket function, because Holdfast leaves a pool that has one alone.
  const options = { ...sql.options }
  Object.assign(sql.options, { socket, debug: () => steps.push('check') })
  const replaced = replaceConnections(
    new Proxy(sql, { get: (_, key) => (key === 'options' ? options : Reflect.get(sql, key)) }),
  )
  await expect.poll(() => steps.filter((step) => step === 'login').length).toBe(OPEN)
  expect(await replaced).toBe('primary')
  expect(steps.slice(0, 3)).toEqual(['check', 'login', 'check'])
  laterLogins.resolve()
  await sql.end()
})

it("while the address refuses connections, failed reopenings do not add up in the driver's backoff", async () => {
  const failures: number[] = []
  const { sql } = await stalePool({ backoff: (failuresInARow) => failures.push(failuresInARow) && 0 }, MAX)
  sql.options.port[0] = await freePort()
  expect(await replaceConnections(sql)).toBe('standby')
  expect(failures.length).toBeGreaterThan(MAX)
  // Only the last two reopenings and the final check, which finds no open connection, can count together.
  expect(Math.max(...failures)).toBeLessThanOrEqual(3)
})

it('a pool whose socket function fails during the replacement still has connections afterwards', async () => {
  const { sql, proxy } = await stalePool({ max: OPEN })
  let port = await freePort()
  async function socket() {
    const opening = connect(port, proxy.host)
    await once(opening, 'connect')
    return opening
  }
  Object.assign(sql.options, { socket })
  const replaced = replaceConnections(sql)
  await expect.poll(() => Promise.race([replaced, 'pending'])).toBe('standby')
  port = proxy.port
  // Each connection first reports the error of its ended session.
  await expect.poll(async () => (await sql`select pg_is_in_recovery() as standby`)[0]).toEqual({ standby: false })
})

type Unsafe = (text: string, values?: never[], options?: { onexecute?(connection: object): unknown }) => unknown

/** Replaces the connections through another `unsafe`, and returns the statements that were sent to reopen one. */
async function reopeningsThrough(sql: postgres.Sql, unsafe: Unsafe): Promise<string[]> {
  const sent: string[] = []
  const logged: Unsafe = (text, ...rest) => sent.push(text) && unsafe(text, ...rest)
  const wrapped = new Proxy(sql, { get: (_, key) => (key === 'unsafe' ? logged : Reflect.get(sql, key)) })
  expect(await replaceConnections(wrapped)).toBe('primary')
  return sent.filter((text) => text === 'select 1')
}

const hiding =
  (member: string) =>
  (unsafe: Unsafe): Unsafe =>
  (text, values, options) =>
    unsafe(text, values, { onexecute: (connection) => options?.onexecute?.({ ...connection, [member]: undefined }) })

it.each<[string, (unsafe: Unsafe) => Unsafe]>([
  ['onexecute', (unsafe) => (text, values) => unsafe(text, values)],
  ['handler', (unsafe) => async (text, values, options) => unsafe(text, values, options)],
  ['queue', hiding('queue')],
  ['connect', hiding('connect')],
])('without the private member %s, the store reaches the primary and reopens nothing itself', async (_, wrap) => {
  const { sql } = await stalePool()
  expect(await reopeningsThrough(sql, wrap(sql.unsafe as Unsafe))).toEqual([])
})

it('a pool with target_session_attrs is left to open its own connections', async () => {
  const { sql } = await stalePool()
  sql.options.target_session_attrs = 'read-write'
  expect(await reopeningsThrough(sql, sql.unsafe as Unsafe)).toEqual([])
})

it('a pool with several hosts is left to choose among them', async () => {
  const { sql, proxy } = await stalePool()
  sql.options.host.push(proxy.host)
  sql.options.port.push(proxy.port)
  expect(await reopeningsThrough(sql, sql.unsafe as Unsafe)).toEqual([])
})
