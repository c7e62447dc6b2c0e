// Runs the tasks and the shutdown of docs/getting-started.md unchanged, with the set-up of each database.
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { text } from 'node:stream/consumers'
import ts from 'typescript'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { SET_UP_PAGE } from '../scripts/examples/found.js'
import { DATABASES, hasCache, modulesOf } from '../scripts/examples/set-up.js'
import { PagePrograms, terminateAndGetExitCode } from './page-programs.js'
import { waitUntilNotListening } from './servers/keep-alive.js'
import { MongodbServer } from './servers/mongodb.js'
import { MysqlServer } from './servers/mysql.js'
import { PostgresServer } from './servers/postgres.js'
import { RedisServer } from './servers/redis.js'

/**
 * A run that waits for a message, and then uses all that the set-up exports. It is requested, because with a short
 * interval, a slow run would make the schedule warn of a skipped time.
 */
const JOB = `
import { once as next } from 'node:events'
import { once } from 'holdfast/idempotency'
import * as setUp from './leases.mjs'
import './shutdown.mjs'

const { leases, records, cache, pool } = setUp
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.send(process.listenerCount(signal)))
let hasStarted = false
leases.schedule('export', '0 3 29 2 *', { finishOnShutdown: true }, async () => {
  hasStarted = true
  process.send('started')
  await next(process, 'message')
  await pool?.query('select 1')
  await cache?.namespace('reports').invalidate(1)
  console.log(await once(records, { key: 'report', fingerprint: 'any' }, () => 'finished'))
})
while (!hasStarted && !(await leases.runNow('export').catch(() => false)));`

/** A request that waits for a message, and then takes a lock. The timer would keep the process alive. */
const SERVER = `
import { once } from 'node:events'
import express from 'express'
import { leases } from './leases.mjs'

setInterval(() => {}, 60_000)
globalThis.app = express().post('/', async (request, response) => {
  process.send('started')
  await once(process, 'message')
  response.send(await leases.hold('request', () => 'finished'))
})
await import('./listen.mjs')`

/** Pays the ORDERS in turn. The provider's first response is lost, and it always declines one key. */
const PAYMENTS = `
import { closeHoldfast } from './leases.mjs'
import { pay } from './pay.mjs'

const keys = []
globalThis.charge = async (amount, { idempotencyKey }) => {
  if (keys.push(idempotencyKey) === 1) throw new Error('timeout')
  if (idempotencyKey === 'payment:no-funds') throw new Error('declined')
  return amount
}
const results = []
for (const order of JSON.parse(process.env.ORDERS)) results.push(await pay(order).catch(({ message }) => message))
await closeHoldfast()
console.log(JSON.stringify({ keys, results }))`

/** Replaces the set-up, so that the query takes its 7 seconds in virtual time. */
const SLOW_QUERY = `
import { createCache } from 'holdfast/cache'
import { VirtualClock } from 'holdfast/testing'

export const clock = new VirtualClock()
export const cache = createCache({ clock })
globalThis.findUser = () => new Promise((resolve) => clock.setTimer(7_000, () => resolve('Ada')))`

const READER = `
import { clock } from './leases.mjs'
import { getUser } from './users.mjs'

const reading = getUser(1).catch(({ name }) => name)
await clock.advanceUntil(reading)
console.log(await reading)`

const USERS = `
import { closeHoldfast } from './leases.mjs'

let row = 'Ada'
globalThis.findUser = async () => row
globalThis.saveUser = async (id, name) => (row = name)
const { getUser, renameUser } = await import('./users.mjs')
const names = [await getUser(process.pid)]
await renameUser(process.pid, 'Grace')
names.push(await getUser(process.pid))
await closeHoldfast()
console.log(...names)`

/** A real `close` waits 10 seconds for Redis before it rejects. */
const LOST_INVALIDATIONS = `
import { cache, closeHoldfast } from './leases.mjs'

await cache.close()
cache.close = () => Promise.reject(new Error('undelivered'))
await closeHoldfast()
console.log('closed')`

const CRON = `
import { leases } from './leases.mjs'
import './report.mjs'

globalThis.writeReport = (time) => process.send(time.toISOString())
const scheduledFor = new Date('2020-01-01T02:00Z')
while (!(await leases.runNow('report', { scheduledFor }).catch(() => false)));`

/** Returns the page's block that contains `call`, without its types. */
function taskWith(call: string): string {
  const task = Object.values(modulesOf(SET_UP_PAGE)).find((code) => code.includes(call)) ?? ''
  return ts.transpile(task, { target: ts.ScriptTarget.ESNext })
}

/** Returns the output of a script, which must exit by itself with `exitCode`. */
async function outputOf(child: ChildProcess, exitCode = 0): Promise<string> {
  const [output, [code]] = await Promise.all([text(child.stdout as NodeJS.ReadableStream), once(child, 'exit')])
  expect(code).toBe(exitCode)
  return output
}

let postgres: PostgresServer
let addresses: NodeJS.ProcessEnv

beforeAll(async () => {
  const servers = await Promise.all([
    PostgresServer.start(),
    RedisServer.start(),
    MysqlServer.start(),
    MongodbServer.startStandalone(),
  ])
  const [, redis, mysql, mongodb] = servers
  postgres = servers[0]
  addresses = {
    REDIS_URL: `redis://127.0.0.1:${redis.port}`,
    MYSQL_URL: `mysql://root@127.0.0.1:${mysql.port}/test`,
    MONGODB_URL: mongodb.url,
  }
  return () => Promise.all(servers.map((server) => server.stop()))
})

it('the cached query may take 7 seconds', async () => {
  const programs = new PagePrograms(postgres, SET_UP_PAGE)
  onTestFinished(() => programs.remove())
  programs.write('leases', SLOW_QUERY)
  programs.write('users', taskWith('cache.namespace('))
  programs.write('reader', READER)
  expect(await outputOf(programs.start('reader', {}))).toBe('Ada\n')
})

describe.each(DATABASES)('with the set-up for %s', (database) => {
  let programs: PagePrograms
  const start = (name: string) => programs.start(name, addresses)

  /** Pays one order repeatedly, with each of these values in its column `declines`. */
  async function pay(id: number | string, values: readonly unknown[]): Promise<unknown> {
    const ORDERS = JSON.stringify(values.map((declines) => ({ id, cents: 100, declines })))
    return JSON.parse(await outputOf(programs.start('payments', { ...addresses, ORDERS })))
  }

  beforeAll(() => {
    programs = new PagePrograms(postgres, SET_UP_PAGE, database)
    programs.write('job', JOB)
    programs.write('listen', taskWith('app.listen('))
    programs.write('server', SERVER)
    programs.write('pay', taskWith('function pay('))
    programs.write('payments', PAYMENTS)
    programs.write('users', taskWith('cache.namespace('))
    programs.write('rename', USERS)
    programs.write('report', taskWith('leases.schedule('))
    programs.write('cron', CRON)
  })

  afterAll(() => programs.remove())

  it('a run finishes through repeated signals, and can use its connections until then', async () => {
    const child = start('job')
    let output = ''
    for (const stream of [child.stdout, child.stderr]) stream?.on('data', (data) => (output += data))
    const closed = once(child, 'close')
    await once(child, 'message')
    for (const signal of ['SIGTERM', 'SIGTERM', 'SIGINT'] as const) {
      child.kill(signal)
      const [listeners] = await Promise.race([once(child, 'message'), closed])
      expect(listeners, "the job's listener and the page's, without which a signal would end the process").toBe(2)
    }
    child.send('finish', () => {})
    expect([(await closed)[0], output]).toEqual([0, 'finished\n'])
  })

  if (database === 'postgres')
    it('a server finishes its request after SIGTERM, and exits despite a timer', async () => {
      const { child, url } = await programs.serve('server', addresses)
      const response = fetch(url, { method: 'POST' })
      await once(child, 'message')
      const exitCode = terminateAndGetExitCode(child)
      await waitUntilNotListening(url)
      child.send('finish')
      expect([await (await response).text(), await exitCode]).toEqual(['finished', 0])
    })

  it('the cron job passes its scheduled time to the report', async () => {
    expect((await once(start('cron'), 'message'))[0]).toBe('2020-01-01T02:00:00.000Z')
  })

  if (hasCache(database))
    it('a renamed user is read with the new name, and the script ends after closeHoldfast', async () => {
      expect(await outputOf(start('rename'))).toBe('Ada Grace\n')
    })

  if (hasCache(database))
    it('closeHoldfast finishes although the cache has lost invalidations, and the exit code is 1', async () => {
      programs.write('lost', LOST_INVALIDATIONS)
      expect(await outputOf(start('lost'), 1)).toBe('closed\n')
    })

  // Copies of earlier releases have paid orders under this key. With another key, a new copy would charge them again.
  it('an order without declines has the key payment:ID, which is sent again only after a lost response', async () => {
    expect(await pay(7, [undefined, 0, null, '0'])).toEqual({
      keys: ['payment:7', 'payment:7'],
      results: ['timeout', 100, 100, 100],
    })
  })

  it('a declined order is paid once, under a new key', async () => {
    expect(await pay('no-funds', [0, 0, 1, '1'])).toEqual({
      keys: ['payment:no-funds', 'payment:no-funds', 'payment:no-funds:1'],
      results: ['timeout', 'declined', 100, 100],
    })
  })
})
