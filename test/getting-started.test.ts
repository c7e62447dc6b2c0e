// Runs the tasks and the shutdown of docs/getting-started.md unchanged, with each of its set-ups.
import { once } from 'node:events'
import { text } from 'node:stream/consumers'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { SET_UP_PAGE } from '../scripts/examples/found.js'
import { modulesOf } from '../scripts/examples/set-up.js'
import { PagePrograms } from './page-programs.js'
import { PostgresServer } from './servers/postgres.js'
import { RedisServer } from './servers/redis.js'

/** A run that waits for a message, and then uses all that the set-up exports. */
const JOB = `
import { once as next } from 'node:events'
import { once } from 'holdfast/idempotency'
import * as setUp from './leases.mjs'
import './shutdown.mjs'

const { leases, records, cache, pool } = setUp
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.send(process.listenerCount(signal)))
leases.schedule('export', 1_000, { finishOnShutdown: true }, async () => {
  process.send('started')
  await next(process, 'message')
  await pool?.query('select')
  await cache.namespace('reports').invalidate(1)
  console.log(await once(records, { key: 'report', fingerprint: 'any' }, () => 'finished'))
})`

/** A query that belongs to no job. */
const QUERY = `
import { pool } from './leases.mjs'
import './shutdown.mjs'

const querying = pool.query('select pg_sleep(1)')
process.kill(process.pid, 'SIGTERM')
await querying
console.log('finished')`

/** The provider's first response is lost. */
const PAYMENTS = `
import { closeHoldfast } from './leases.mjs'
import { pay } from './pay.mjs'

const keys = []
globalThis.charge = async (amount, { idempotencyKey }) => {
  if (keys.push(idempotencyKey) === 1) throw new Error('timeout')
  return amount
}
const results = []
for (let call = 0; call < 3; call++) results.push(await pay({ id: 7, cents: 100 }).catch(({ message }) => message))
await closeHoldfast()
process.send({ keys, results })`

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

const CRON = `
import { leases } from './leases.mjs'
import './report.mjs'

globalThis.writeReport = (time) => process.send(time.toISOString())
const scheduledFor = new Date('2020-01-01T02:00Z')
while (!(await leases.runNow('report', { scheduledFor }).catch(() => false)));`

const taskWith = (call: string) => Object.values(modulesOf(SET_UP_PAGE)).find((code) => code.includes(call)) ?? ''

let postgres: PostgresServer
let redis: RedisServer

beforeAll(async () => {
  ;[postgres, redis] = await Promise.all([PostgresServer.start(), RedisServer.start()])
})

afterAll(() => Promise.all([postgres.stop(), redis.stop()]))

describe.each(['postgres', 'redis'] as const)('with the set-up for %s', (database) => {
  let programs: PagePrograms
  const start = (name: string) => programs.start(name, { REDIS_URL: `redis://127.0.0.1:${redis.port}` })

  beforeAll(() => {
    programs = new PagePrograms(postgres, SET_UP_PAGE, database)
    programs.write('job', JOB)
    programs.write('query', QUERY)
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
    it("the shutdown does not cut off the application's own query", async () => {
      expect(await text(start('query').stdout as NodeJS.ReadableStream)).toBe('finished\n')
    })

  it('the cron job passes its scheduled time to the report', async () => {
    expect((await once(start('cron'), 'message'))[0]).toBe('2020-01-01T02:00:00.000Z')
  })

  it('a renamed user is read with the new name, and the script ends after closeHoldfast', async () => {
    const child = start('rename')
    const [output, [code]] = await Promise.all([text(child.stdout as NodeJS.ReadableStream), once(child, 'exit')])
    expect([output, code]).toEqual(['Ada Grace\n', 0])
  })

  it('a payment whose response was lost is sent again with the same key, and then no more', async () => {
    const [outcome] = await once(start('payments'), 'message')
    expect(outcome).toEqual({ keys: ['payment:7', 'payment:7'], results: ['timeout', 100, 100] })
  })
})
