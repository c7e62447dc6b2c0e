// Runs the set-up and the shutdown of docs/guides/production.md unchanged, on Postgres.
import { once } from 'node:events'
import { Agent, request } from 'node:http'
import { buffer } from 'node:stream/consumers'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../src/index.js'
import { postgresStore } from '../src/stores/postgres/index.js'
import { PagePrograms, terminateAndGetExitCode } from './page-programs.js'
import { startKeepAliveTraffic, waitUntilNotListening } from './servers/keep-alive.js'
import { PostgresServer } from './servers/postgres.js'
import { waitUntil } from './servers/waiting.js'

/** Larger than the buffers of a connection. */
const REPORT_BYTES = 30_000_000

/** Adds the reader's part to `server.mjs`. The wait for requests ends only when the test sends "time is up". */
const APPLICATION = `
import { subscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { systemClock } from 'holdfast'
import { leases } from './leases.mjs'

const told = (word) => new Promise((resolve) => process.on('message', (message) => message === word && resolve()))
const timeIsUp = told('time is up')
function controlWaits() {
  const { setTimer } = systemClock
  let isFirst = true
  systemClock.setTimer = (ms, fn) => {
    if (ms === 10_000 && isFirst) {
      isFirst = false
      timeIsUp.then(fn)
    }
    return setTimer(ms === 10_000 || ms === 2_000 ? 600_000 : ms, fn)
  }
}
// As behind a load balancer, idle connections stay open for long.
subscribe('http.server.request.start', ({ server }) => server.listening && (server.keepAliveTimeout = 600_000))

globalThis.writeReport = async (signal) => {
  process.send('writing')
  await Promise.race([told('finish'), once(signal, 'abort')])
  signal.throwIfAborted()
  return 'x'.repeat(${REPORT_BYTES})
}
const job = await leases.acquire(process.env.JOB, { ttlMs: 600_000 })
job.signal.addEventListener('abort', () => job.release().catch(console.error))
if (process.env.HUNG_JOB) {
  await leases.acquire(process.env.HUNG_JOB)
  const { close } = leases
  leases.close = () => close.call(leases, { drainMs: 100 })
}
const { workers } = await import('./server.mjs')
const { pool } = await import('./leases.mjs')
workers.add({ close: controlWaits })
const closes = {
  quick: () => told('last job').then(() => leases.hold('queued', () => process.send('done'))),
  slow: () => once(job.signal, 'abort').then(() => pool.query('select pg_sleep(0.5)')).then(() => process.send('done')),
}
if (process.env.WORKER) workers.add({ close: closes[process.env.WORKER] })`

/** Adds the page's worker for pg-boss. Like pg-boss 12, the queue closes its pool in `stop`, unless `close` is false. */
const withQueue = (worker: string) => `
import './application.mjs'
import { leases, pool } from './leases.mjs'
import { workers } from './server.mjs'

let isOpen = true
const boss = { stop: async ({ close = true } = {}) => (isOpen = !close) }
workers.add(${worker})
const lease = await leases.acquire('sender')
lease.signal.addEventListener('abort', async () => {
  await pool.query('select pg_sleep(0.2)')
  process.send(isOpen ? 'sent' : 'the queue is closed', () => lease.release())
})
process.send('ready')`

/** Extends `customers.mjs`, so that the shutdown never gets beyond its wait for the server. */
const ENDLESS_REQUEST = `
import { systemClock } from 'holdfast'

server.close = () => {}
const { setTimer } = systemClock
systemClock.setTimer = (ms, fn) => setTimer(ms === 10_000 ? 600_000 : ms, fn)`

/** Pauses inside a transaction until its connection has ended and a message has arrived. */
const TRANSACTIONS = `
import { once } from 'node:events'
import { pool } from './leases.mjs'

const client = await pool.connect()
await client.query("begin; insert into notes values ('interrupted')")
await pool.query('select') // leaves an idle connection in the pool
process.send((await client.query('show idle_in_transaction_session_timeout')).rows[0])
await Promise.all([new Promise((resolve) => client.on('end', resolve)), once(process, 'message')])
const outcome = await client.query('commit').then(() => 'committed', () => 'rejected')
client.release()
await pool.query("insert into notes values ('later')")
process.send(outcome)`

let postgres: PostgresServer
let programs: PagePrograms

beforeAll(async () => {
  postgres = await PostgresServer.start()
  programs = new PagePrograms(postgres, 'docs/guides/production.md')
  programs.write('application', APPLICATION)
  programs.write('transactions', TRANSACTIONS)
  programs.write('queue', withQueue(/\{ close: .*boss.* \}/.exec(programs.read('server'))?.[0] ?? ''))
})

afterAll(async () => {
  await postgres.stop()
  programs.remove()
})

describe('the shutdown', () => {
  let jobs = 0

  async function serve(variables: NodeJS.ProcessEnv = {}) {
    const job = `job-${++jobs}`
    const { child, url } = await programs.serve('application', { JOB: job, ...variables })
    const pool = new pg.Pool({ connectionString: postgres.url })
    onTestFinished(() => pool.end())
    const leases = createLeases({ store: postgresStore(pool) })
    return {
      child,
      url,
      heldKeys: async () =>
        (await Promise.all([job, 'report'].map((key) => leases.inspect(key)))).flatMap(({ holders }) => holders),
      /** Returns once the handler has its lock. The client never closes its connection. */
      async beginReport() {
        const agent = new Agent({ keepAlive: true })
        agent.keepSocketAlive = () => true
        const post = request(`${url}/report`, { method: 'POST', agent }).end()
        const responded = once(post, 'response')
        await once(child, 'message')
        return { response: responded.then(([response]) => response) }
      },
    }
  }

  it('finishes under keep-alive traffic, lets a request finish through two signals, and frees the keys', async () => {
    const { child, url, beginReport, heldKeys } = await serve()
    const { lastResponse } = await startKeepAliveTraffic(url)
    const { response } = await beginReport()
    const exitCode = terminateAndGetExitCode(child)
    await waitUntilNotListening(url)
    child.kill('SIGINT')
    expect(await lastResponse).toMatch(/^connection: close/im)
    expect(await heldKeys()).toHaveLength(2)
    child.send('finish')
    expect((await buffer(await response)).length).toBe(REPORT_BYTES)
    expect([await exitCode, await heldKeys()]).toEqual([0, []])
  })

  it('aborts the work of a request that outlasts the wait, and frees the keys', async () => {
    const { child, url, beginReport, heldKeys } = await serve()
    const { response } = await beginReport()
    response.catch(() => {}) // the exit can come before the response
    const exitCode = terminateAndGetExitCode(child)
    await waitUntilNotListening(url)
    child.send('time is up')
    expect([await exitCode, await heldKeys()]).toEqual([0, []])
  })

  it.each([
    ['take locks until it has closed', 'quick', 'last job'],
    ['record the job that the client has aborted', 'slow', 'time is up'],
  ])("lets a queue's worker %s", async (_, WORKER, word) => {
    const { child, url } = await serve({ WORKER })
    const exitCode = terminateAndGetExitCode(child)
    await waitUntilNotListening(url)
    const done = once(child, 'message')
    child.send(word, () => {})
    expect(await Promise.race([done.then(([message]) => message), exitCode])).toBe('done')
    expect(await exitCode).toBe(0)
  })

  it("keeps the application's pool and pg-boss open until the last job has finished", async () => {
    const child = programs.start('queue', { JOB: 'beside-queue', PORT: '0' })
    await once(child, 'message')
    const [sent, exitCode] = [once(child, 'message'), terminateAndGetExitCode(child)]
    expect(await Promise.race([sent.then(([message]) => message), exitCode])).toBe('sent')
    expect(await exitCode).toBe(0)
  })

  it('the server of the guide to partitions gives them up while a request is still running', async () => {
    const guide = new PagePrograms(postgres, 'docs/guides/partitions.md')
    onTestFinished(() => guide.remove())
    guide.write('owner', guide.read('customers').replace('count: 64', 'count: 1, settleMs: 100') + ENDLESS_REQUEST)
    const child = guide.start('owner', { PORT: '0' })
    const pool = new pg.Pool({ connectionString: postgres.url })
    onTestFinished(() => pool.end())
    const leases = createLeases({ store: postgresStore(pool) })
    const isOwned = async () => (await leases.inspect('customers#0')).holders.length > 0
    await waitUntil('the partition is owned', isOwned)
    child.kill('SIGTERM')
    await waitUntil('the partition is free', async () => !(await isOwned()))
    expect(child.exitCode).toBeNull()
  })

  it('logs a job that outlasts drainMs, and exits with 1', async () => {
    const { child } = await serve({ HUNG_JOB: 'hung' })
    const log = buffer(child.stderr as NodeJS.ReadableStream)
    expect(await terminateAndGetExitCode(child)).toBe(1)
    expect(String(await log)).toContain('DRAIN_TIMEOUT')
  })
})

it("the application's pool survives a restart of the database, and the open transaction rejects", async () => {
  await postgres.sql('create table notes (body text)')
  const child = programs.start('transactions', {})
  expect((await once(child, 'message'))[0]).toEqual({ idle_in_transaction_session_timeout: '30s' })
  await postgres.restart()
  child.send('go on')
  expect((await once(child, 'message'))[0]).toBe('rejected')
  expect(await postgres.sql('select body from notes')).toEqual([{ body: 'later' }])
})
