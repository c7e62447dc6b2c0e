// Runs the programs of docs/guides/recipes.md unchanged on Postgres, and checks what the page says about them.
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { createRequire } from 'node:module'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { root, sqlOf } from '../scripts/examples/found.js'
import { createLeases } from '../src/index.js'
import { postgresStore } from '../src/stores/postgres/index.js'
import { PagePrograms, terminateAndGetExitCode } from './page-programs.js'
import { PostgresServer } from './servers/postgres.js'
import { waitUntil } from './servers/waiting.js'

const PAGE = 'docs/guides/recipes.md'

/** An application that uses `oauth.mjs`. It answers each message, a tenant's name, with that tenant's token. */
const WORKER = `
import { inspect } from 'node:util'
import { shutdownOnSignals } from 'holdfast'
import { closeHoldfast, leases } from './leases.mjs'
import { accessToken, close } from './oauth.mjs'
const rejected = (error) => \`rejected: \${inspect(error)}\`
process.on('message', async (tenant) => process.send(await accessToken(tenant).catch(rejected)))
shutdownOnSignals({
  leases,
  close() {
    console.log('closing')
    return close().then(closeHoldfast)
  },
})
process.send('ready')`

let postgres: PostgresServer
let programs: PagePrograms

beforeAll(async () => {
  postgres = await PostgresServer.start()
  await postgres.sql(sqlOf(PAGE))
  programs = new PagePrograms(postgres, PAGE)
  programs.write('worker', WORKER)
})

afterAll(async () => {
  await postgres.stop()
  programs.remove()
})

/** Makes writes to a table wait, until the returned function is called or the database restarts. */
async function blockWrites(table: string): Promise<() => Promise<void>> {
  const client = new pg.Client(postgres.url).on('error', () => {})
  await client.connect()
  await client.query(`begin; lock table ${table} in exclusive mode`)
  onTestFinished(() => client.end())
  return async () => void (await client.query('commit'))
}

/** In a clean shutdown, the blocking session could exit first, and so let a blocked write through. */
async function crashAndStart(): Promise<void> {
  await postgres.kill()
  await postgres.start()
}

const untilBlocked = (count: number) =>
  waitUntil(`${count} blocked statements`, async () => {
    return (await postgres.sql("select from pg_stat_activity where wait_event_type = 'Lock'")).length >= count
  })

describe('the webhook', () => {
  async function deliver(url: string, event: object): Promise<number> {
    const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(event) }
    return (await fetch(`${url}/webhooks/payments`, request)).status
  }
  const creditsOf = (account: string) => postgres.sql('select amount from credits where account = $1', [account])

  it('credits an event once, although two processes get it concurrently in different envelopes', async () => {
    const servers = await Promise.all([programs.serve('webhook'), programs.serve('webhook')])
    const unblock = await blockWrites('credits')
    const event = { id: 'event-1', account: 'ada', amount: 100 }
    const statuses = [...servers, ...servers].map(({ url }, delivery) => deliver(url, { ...event, delivery }))
    await untilBlocked(4)
    await unblock()
    expect(await Promise.all(statuses)).toEqual([204, 204, 204, 204])
    expect(await deliver(servers[0].url, { ...event, id: 'event-2', amount: 5 })).toBe(204)
    expect(await creditsOf('ada')).toEqual([{ amount: 100 }, { amount: 5 }])
  })

  it("accepts only what Stripe has signed, with the page's call of Stripe's library", async () => {
    const require = createRequire(import.meta.url)
    const secret = 'whsec_test'
    const [, call] = /`(Stripe\.[^`]+)`/.exec(readFileSync(join(root, PAGE), 'utf8')) ?? []
    const verify = `import Stripe from '${require.resolve('stripe')}'
      const secret = '${secret}'
      const verify = (body, headers) => ${call}`
    const program = programs.read('webhook').replace(/^function verify\(.*?^}/ms, verify)
    programs.write('stripe-webhook', program)
    const { url } = await programs.serve('stripe-webhook')
    async function post(body: string, signed?: { payload: string; secret: string }): Promise<number> {
      const signature = signed && { 'stripe-signature': require('stripe').webhooks.generateTestHeaderString(signed) }
      const headers = { 'content-type': 'application/json; charset=utf-8', ...signature }
      return (await fetch(`${url}/webhooks/payments`, { method: 'POST', headers, body })).status
    }
    // Indented, and larger than the default limit of Express.
    const payload = JSON.stringify({ id: 'evt_1', account: 'zoë', amount: 9, lines: 'x'.repeat(300_000) }, null, 2)

    expect(await post(payload)).toBe(500)
    expect(await post(payload, { payload, secret: 'whsec_other' })).toBe(500)
    expect(await post(payload.replace('9', '8'), { payload, secret })).toBe(500)
    expect(await creditsOf('zoë')).toEqual([])
    expect([await post(payload, { payload, secret }), await post(payload, { payload, secret })]).toEqual([204, 204])
    expect(await creditsOf('zoë')).toEqual([{ amount: 9 }])
  })

  it('accepts no event in production until verify is replaced', async () => {
    const { url } = await programs.serve('webhook', { NODE_ENV: 'production' })
    expect(await deliver(url, { id: 'event-4', account: 'eve', amount: 1 })).toBe(500)
    expect(await creditsOf('eve')).toEqual([])
  })

  it('closes a connection whose rollback has timed out, and processes the next delivery', async () => {
    // The pool also keeps idle connections, so that only the recipe can end the transaction.
    const program = `import { pool } from './leases.mjs'
      import './webhook.mjs'
      Object.assign(pool.options, { query_timeout: 500, idleTimeoutMillis: 0 })`
    programs.write('impatient-webhook', program)
    const { url } = await programs.serve('impatient-webhook')
    const event = { id: 'event-5', account: 'cy', amount: 3 }
    const unblock = await blockWrites('credits')
    expect(await deliver(url, event)).toBe(500)
    await unblock()
    const open = "select from pg_stat_activity where xact_start is not null and query like 'insert into credits%'"
    await waitUntil('the transaction has ended', async () => (await postgres.sql(open)).length === 0)
    await waitUntil('a delivery succeeds', async () => (await deliver(url, event)) === 204)
    expect(await creditsOf('cy')).toEqual([{ amount: 3 }])
  })

  it('responds with 500 if the database restarts in the handler, and processes the next delivery', async () => {
    const { url } = await programs.serve('webhook')
    const event = { id: 'event-3', account: 'bob', amount: 7 }
    await blockWrites('credits')
    const first = deliver(url, event)
    await untilBlocked(1)
    await crashAndStart()
    expect(await first).toBe(500)
    await waitUntil('a delivery succeeds', async () => (await deliver(url, event)) === 204)
    expect(await deliver(url, event)).toBe(204)
    expect(await creditsOf('bob')).toEqual([{ amount: 7 }])
  })
})

describe('the OAuth token', () => {
  let tenants = 0

  /** A tenant with an expired token, and a provider that accepts each refresh token once. Its errors have the status 200. */
  async function newTenant() {
    const name = `tenant-${++tenants}`
    await postgres.sql("insert into oauth_tokens values ($1, 'access-0', 'refresh-0', now())", [name])
    /** The refresh tokens that the provider was sent. */
    const received: (string | null)[] = []
    const responses: (() => void)[] = []
    let generation = 0
    const provider = createServer(async (request, response) => {
      received.push(new URLSearchParams(await text(request)).get('refresh_token'))
      if (received.at(-1) !== `refresh-${generation}`) return void response.end('{"error":"invalid_grant"}')
      generation++
      const tokens = { access_token: `access-${generation}`, refresh_token: `refresh-${generation}` }
      const encode = (fields: Record<string, string>) =>
        request.headers.accept === 'application/json' ? JSON.stringify(fields) : String(new URLSearchParams(fields))
      responses.push((more = {}) => response.end(encode({ ...tokens, expires_in: '3600', ...more })))
    })
    await once(provider.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => void provider.close())
    return {
      name,
      received,
      /** Waits until the provider has used up a refresh token. Returns a function that sends the response. */
      rotated: (): Promise<(fields?: object) => void> => waitUntil('a refresh', () => responses.shift()),
      saved: async () => (await postgres.sql('select * from oauth_tokens where tenant = $1', [name]))[0]?.refresh_token,
      async startWorker(server = provider, variables: NodeJS.ProcessEnv = {}) {
        const child = programs.start('worker', {
          ...variables,
          TOKEN_URL: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
        })
        await once(child, 'message')
        async function accessToken(): Promise<string> {
          child.send(name)
          return (await once(child, 'message'))[0]
        }
        return { child, accessToken }
      },
    }
  }

  it('is refreshed by one of two processes, and again at its next expiry', async () => {
    const tenant = await newTenant()
    const workers = await Promise.all([tenant.startWorker(), tenant.startWorker()])
    for (const expected of ['access-1', 'access-2']) {
      // Blocks the update, so that both processes read the old token.
      const unblock = await blockWrites('oauth_tokens')
      const tokens = Promise.all(workers.map((worker) => worker.accessToken()))
      ;(await tenant.rotated())()
      await untilBlocked(2)
      await unblock()
      expect(await tokens).toEqual([expected, expected])
      expect(await workers[0].accessToken()).toBe(expected)
      await postgres.sql('update oauth_tokens set expires_at = now() where tenant = $1', [tenant.name])
    }
    expect(tenant.received).toEqual(['refresh-0', 'refresh-1'])
  })

  it.each([null, '', 0])('keeps its refresh token, and lasts an hour, if the optional fields are %j', async (value) => {
    const tenant = await newTenant()
    const worker = await tenant.startWorker()
    const token = worker.accessToken()
    ;(await tenant.rotated())({ refresh_token: value, expires_in: value })
    expect([await token, await worker.accessToken(), await tenant.saved()]).toEqual([
      'access-1',
      'access-1',
      'refresh-0',
    ])
    expect(tenant.received).toEqual(['refresh-0'])
  })

  it('is saved although its lifetime exceeds every date', async () => {
    const tenant = await newTenant()
    const token = (await tenant.startWorker()).accessToken()
    ;(await tenant.rotated())({ expires_in: Number.MAX_SAFE_INTEGER })
    expect([await token, await tenant.saved()]).toEqual(['access-1', 'refresh-1'])
  })

  it("is rejected with the provider's reason if its grant is revoked, and the next call asks again", async () => {
    const tenant = await newTenant()
    const worker = await tenant.startWorker()
    await postgres.sql("update oauth_tokens set refresh_token = 'revoked-secret' where tenant = $1", [tenant.name])
    for (const error of [await worker.accessToken(), await worker.accessToken()]) {
      expect(error).toMatch(/^rejected.*invalid_grant/)
      expect(error).not.toContain('revoked-secret')
    }
    expect(tenant.received).toEqual(['revoked-secret', 'revoked-secret'])
  })

  it('is in no error if the table rejects it', async () => {
    const tenant = await newTenant()
    await postgres.sql("alter table oauth_tokens add check (access_token <> 'unfit')")
    const token = (await tenant.startWorker()).accessToken()
    ;(await tenant.rotated())({ access_token: 'unfit' })
    expect(await token).toMatch(/^rejected.*violates check constraint/)
    expect(await token).not.toMatch(/unfit|refresh-\d/)
  })

  it('is refreshed only twice if each new token expires before it is saved', async () => {
    const tenant = await newTenant()
    const token = (await tenant.startWorker()).accessToken()
    for (let pass = 0; pass < 2; pass++) (await tenant.rotated())({ expires_in: 1e-9 })
    expect(await token).toMatch(/^rejected.*already expired/)
    expect(tenant.received).toEqual(['refresh-0', 'refresh-1'])
  })

  it('is saved by a process that a deploy stops during the refresh', async () => {
    const tenant = await newTenant()
    const [old, next] = await Promise.all([tenant.startWorker(), tenant.startWorker()])
    const token = old.accessToken()
    const respond = await tenant.rotated()
    const exitCode = terminateAndGetExitCode(old.child)
    await once(old.child.stdout as NodeJS.ReadableStream, 'data')
    respond()
    expect([await exitCode, await tenant.saved()]).toEqual([0, 'refresh-1'])
    expect([await token, await next.accessToken()]).toEqual(['access-1', 'access-1'])
    expect(tenant.received).toEqual(['refresh-0'])
  })

  it('is saved if the response arrives while the database is down', async () => {
    const tenant = await newTenant()
    const worker = await tenant.startWorker()
    const token = worker.accessToken()
    const respond = await tenant.rotated()
    await postgres.kill()
    respond()
    await postgres.start()
    expect([await token, await tenant.saved()]).toEqual(['access-1', 'refresh-1'])
    expect(tenant.received).toEqual(['refresh-0'])
  })

  it.each([
    ['is valid', 3_600, ['refresh-0']],
    ['has expired', 0.001, ['refresh-0', 'refresh-1']],
  ])('comes from the record if a restart of the database prevents the update, and it %s', async (_, seconds, sent) => {
    const tenant = await newTenant()
    const [first, second] = await Promise.all([tenant.startWorker(), tenant.startWorker()])
    await blockWrites('oauth_tokens')
    const token = first.accessToken()
    ;(await tenant.rotated())({ expires_in: seconds })
    await untilBlocked(1)
    await postgres.kill()
    expect(await token).toMatch(/^rejected/)
    await postgres.start()
    expect(await tenant.saved()).toBe('refresh-0')

    const later = second.accessToken()
    if (sent.length === 2) (await tenant.rotated())()
    expect([await later, await tenant.saved()]).toEqual([`access-${sent.length}`, `refresh-${sent.length}`])
    expect(tenant.received).toEqual(sent)
  })

  it('is refreshed by another process after a crash, if the provider has not used up the token', async () => {
    const tenant = await newTenant()
    const unresponsive = createServer()
    await once(unresponsive.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => void unresponsive.close())
    const [first, second] = await Promise.all([tenant.startWorker(unresponsive), tenant.startWorker()])
    first.child.send(tenant.name)
    await once(unresponsive, 'request')
    first.child.kill('SIGKILL')
    await once(first.child, 'exit')
    await postgres.sql('update holdfast_record set term_us = 0') // lets the TTL pass

    const token = second.accessToken()
    ;(await tenant.rotated())()
    expect([await token, await tenant.saved()]).toEqual(['access-1', 'refresh-1'])
  })

  it('is saved by a process that has lost its claim during the refresh, even through a restart of the database', async () => {
    const tenant = await newTenant()
    const [late, other] = await Promise.all([tenant.startWorker(), tenant.startWorker()])
    const token = late.accessToken()
    const respond = await tenant.rotated()
    await postgres.sql('update holdfast_record set term_us = 0') // lets the TTL pass, as during a freeze
    expect(await other.accessToken()).toMatch(/invalid_grant/)
    await blockWrites('oauth_tokens')
    respond()
    await untilBlocked(1)
    await crashAndStart()
    expect([await token, await tenant.saved()]).toEqual(['access-1', 'refresh-1'])
  })

  it('is given up, and never logged, if the table keeps rejecting it after a lost claim', async () => {
    const tenant = await newTenant()
    await postgres.sql("alter table oauth_tokens add check (access_token <> 'late')")
    const skipPauses = encodeURIComponent("process.getBuiltinModule('timers/promises').setTimeout = async () => {}")
    const late = await tenant.startWorker(undefined, { NODE_OPTIONS: `--import=data:text/javascript,${skipPauses}` })
    let log = ''
    late.child.stderr?.on('data', (data) => (log += data))
    const token = late.accessToken()
    const respond = await tenant.rotated()
    await postgres.sql('update holdfast_record set term_us = 0') // lets the TTL pass
    expect(await (await tenant.startWorker()).accessToken()).toMatch(/invalid_grant/)
    respond({ access_token: 'late' })
    expect(await token).toMatch(/^rejected.*is lost/)
    expect(log).toContain('violates check constraint')
    expect(`${log}${await token}`).not.toMatch(/refresh-\d/)
  })

  it('does not overwrite the token of a tenant that authorizes again during the refresh', async () => {
    const tenant = await newTenant()
    const worker = await tenant.startWorker()
    const token = worker.accessToken()
    const respond = await tenant.rotated()
    const authorize = "update oauth_tokens set access_token = 'new', refresh_token = 'new' where tenant = $1"
    await postgres.sql(authorize, [tenant.name])
    respond()
    expect([await token, await tenant.saved()]).toEqual(['access-1', 'new'])
  })
})

it('the health endpoint reports a failed run until its pause, and an unreachable store', async () => {
  const { url } = await programs.serve('health')
  async function health() {
    const response = await fetch(`${url}/health/jobs`)
    return [response.status, ...((await response.json()) as { problems: object[] }).problems]
  }
  const pool = new pg.Pool({ connectionString: postgres.url }).on('error', () => {})
  const leases = createLeases({ store: postgresStore(pool), onEvent() {} })
  const inTwelveHours = `0 ${(new Date().getUTCHours() + 12) % 24} * * *`
  leases.schedule('nightly-report', inTwelveHours, () => Promise.reject(new Error('the disk is full')))
  await expect.poll(health).toEqual([200])
  await leases.runNow('nightly-report')
  await expect.poll(health).toEqual([503, { name: 'Run failed', key: 'nightly-report' }])
  await leases.pause('nightly-report')
  expect(await health()).toEqual([200])
  await leases.close()
  await pool.end()

  await postgres.kill()
  onTestFinished(() => postgres.start())
  expect(await health()).toEqual([503, { name: 'Store down', key: '' }])
})
