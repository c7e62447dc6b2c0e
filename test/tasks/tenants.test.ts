// The guide's example on schedules that tenants edit, in two processes on Postgres. Only its sending is replaced.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { ofPages, root } from '../../scripts/examples/found.js'
import { createDatabase } from '../../scripts/examples/servers.js'
import { Context } from '../../src/client/context.js'
import { createLeases } from '../../src/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { problemsOf } from '../../src/tasks/health/problems.js'
import { FactsReader } from '../../src/tasks/health/reader.js'
import { bundled } from '../bundled.js'
import { Remote } from '../cache/remote.js'
import { PostgresServer } from '../servers/postgres.js'
import { waitUntil } from '../servers/waiting.js'
import type { Tenants } from './programs/tenants.js'

const PAGE = 'docs/guides/tenant-schedules.md'
const EVERY_SECOND = '* * * * * *'
const until = (what: string, condition: () => Promise<unknown>) => waitUntil(what, condition, 120_000)

async function setUp() {
  const folder = join(root, '.cache/guides/digests')
  mkdirSync(folder, { recursive: true })
  for (const { name, code } of ofPages.filter(({ from }) => from === PAGE || from === 'docs/getting-started.md'))
    writeFileSync(join(folder, `${name}.mjs`), code.replace("console.log('sending', ", 'await deliver('))
  const postgres = await PostgresServer.start()
  const environment = await createDatabase(postgres, PAGE)
  const program = await bundled(new URL('programs/tenants.ts', import.meta.url))
  const processes: Remote<Tenants>[] = []
  async function start(): Promise<Remote<Tenants>> {
    const started = new Remote<Tenants>(program, [join(folder, 'digests.mjs'), JSON.stringify(environment)])
    processes.push(started)
    await started.call('sent')
    return started
  }
  const pool = new pg.Pool({ connectionString: environment.DATABASE_URL })
  onTestFinished(async () => {
    for (const each of processes) each.kill()
    await pool.end().finally(() => postgres.stop())
  })
  const store = postgresStore(pool)
  const reader = new FactsReader(new Context({ store, onEvent() {} }))
  const leases = createLeases({ store, callTimeoutMs: 10_000, onEvent() {} })
  const runsOf = async (name: string) => (await leases.inspect(name)).scheduleDetails?.runs ?? []
  return { start, pool, store, leases, reader, runsOf }
}

it('five digests are sent at once, a rejected pattern interrupts none, and a deploy loses or repeats none', async () => {
  const { start, runsOf } = await setUp()
  const old = await start()
  await old.call('slowDown')
  const names = Array.from({ length: 8 }, (_, index) => `tenant-${index}`)
  for (const name of names) await old.call('save', name, EVERY_SECOND, true)
  const allRuns = () => Promise.all(names.map(runsOf))
  await until('every run has started', async () => (await allRuns()).every((runs) => runs.length > 0))
  await until('five digests are being sent', async () => (await old.call('sent')).length >= 5)
  const inProgress = await allRuns()
  for (const name of names) await expect(old.call('save', name, '61 * * * *', true)).rejects.toThrow('the minute')
  expect(await allRuns()).toEqual(inProgress)

  await old.call('shutDown')
  const sentBefore = await old.call('sent')
  expect(sentBefore.map(({ context }) => context)).toEqual(Array(5).fill(undefined))
  const next = await start()
  const servedCount = async () => new Set((await next.call('sent')).map(({ name }) => name)).size
  await until('the next process has served every tenant', async () => (await servedCount()) === names.length)
  const dueMs = (name: string) => inProgress[names.indexOf(name)]?.[0]?.scheduledFor.getTime()
  const ofDeploy = [...sentBefore, ...(await next.call('sent'))].filter(({ name, timeMs }) => timeMs === dueMs(name))
  expect(ofDeploy.map(({ name }) => name).sort()).toEqual(names)
}, 300_000)

it('tenants add, switch, change and remove schedules without a double run, stale work or a problem', async () => {
  const { start, pool, reader, runsOf } = await setUp()
  const [a, b] = await Promise.all([start(), start()])
  // Each process has to follow the valid rows behind this one.
  await pool.query("insert into digests values ('invalid', '61 * * * *', true)")
  const timesOf = async (name: string, afterMs = 0) =>
    [...(await a.call('sent')), ...(await b.call('sent'))]
      .filter((each) => each.name === name && each.timeMs > afterMs)
      .map(({ timeMs }) => timeMs)
  const problemsIn = async (ms: number) => {
    const facts = await reader.read({ isPatient: true })
    return problemsOf({ ...facts, nowMs: facts.nowMs + ms })
  }
  async function threeMoreRuns(name: string): Promise<void> {
    const fromMs = Date.now()
    await until(`three runs of ${name}`, async () => (await timesOf(name, fromMs)).length >= 3)
    expect(await problemsIn(0)).toEqual([])
  }

  await a.call('save', 'ada', EVERY_SECOND, true)
  await b.call('save', 'bob', EVERY_SECOND, true)
  await a.call('save', 'never-on', EVERY_SECOND, false)
  await expect(a.call('save', 'ada', '61 * * * *', true)).rejects.toThrow('the minute must be')
  await until('a process has run a schedule that the other one added', async () => {
    const [ofA, ofB] = [await a.call('sent'), await b.call('sent')]
    return ofA.some(({ name }) => name === 'bob') || ofB.some(({ name }) => name === 'ada')
  })

  await b.call('save', 'ada', EVERY_SECOND, false)
  const offMs = Date.now()
  await threeMoreRuns('bob')
  // The latest run may have yet to read its row.
  const onMs = Number((await runsOf('ada'))[0]?.scheduledFor)
  await pool.query("update digests set enabled = true where name = 'ada'")
  await threeMoreRuns('ada')

  await b.call('remove', 'bob')
  const removedMs = Date.now()
  await a.call('save', 'ada', '*/2 * * * * *', true)
  await until('both processes follow the new pattern', async () => {
    const latest = (await timesOf('ada', removedMs)).sort().slice(-4)
    return latest.length === 4 && latest.every((time) => time % 2_000 === 0)
  })

  await b.call('save', 'ada', 'CRON_TZ=Asia/Tokyo 0 0 29 2 *', true)
  await b.call('remove', 'never-on')
  await until('no run would be missed in the next hour', async () => (await problemsIn(3_600_000)).length === 0)
  // `forget` starts after 15 seconds, and takes 30 more.
  if (process.env.HOLDFAST_SOAK)
    await until('bob is forgotten', async () => (await reader.read()).tasks.every(({ key }) => key !== 'bob'))

  const [ada, bob] = [await timesOf('ada'), await timesOf('bob')]
  expect({
    repeated: [ada, bob].flatMap((times) => times.filter((time, index) => times.indexOf(time) !== index)),
    whileOff: [...ada.filter((time) => time > offMs && time < onMs), ...(await timesOf('never-on'))],
    afterRemoval: bob.filter((time) => time > removedMs),
  }).toEqual({ repeated: [], whileOff: [], afterRemoval: [] })
}, 300_000)

it('a process that still has the previous pattern sends the digest of a requested run', async () => {
  const { start, pool, leases, runsOf } = await setUp()
  const worker = await start()
  await worker.call('save', 'ada', '0 3 29 2 *', true)
  const scheduledFor = new Date('2024-02-29T03:00:00Z')
  // The lock keeps the process from following the edit.
  await leases.hold('digests:editing', async () => {
    await pool.query("update digests set cron = '0 4 29 2 *'")
    await worker.call('runNow', 'ada', scheduledFor.toISOString())
    await until('the run has finished', async () => (await runsOf('ada'))[0]?.outcome === 'ok')
  })
  expect(await worker.call('sent')).toMatchObject([{ name: 'ada', timeMs: scheduledFor.getTime() }])
}, 300_000)

it('a process starts after another has died in an edit, and removes a row with an invalid pattern', async () => {
  const { start, pool, store } = await setUp()
  await pool.query("insert into digests values ('invalid', '61 * * * *', true)")
  // This lease outlasts the default wait of 10 seconds.
  await store.acquire({ key: 'digests:editing', claim: 'dead', holder: 'dead', ttlMs: 15_000 })
  await (await start()).call('remove', 'invalid')
  expect((await pool.query('select from digests')).rowCount).toBe(0)
}, 300_000)

it("each of a tenant's days gets one invoice, although runs are repeated, overlap or are left out", async () => {
  const { start, pool } = await setUp()
  await pool.query("insert into tenants values ('ada', 'invoice:ada', 'Asia/Tokyo', '2026-03-01')")
  const worker = await start()
  async function daysAfter(...times: string[]) {
    await Promise.all(times.map((time) => worker.call('bill', 'invoice:ada', time)))
    return (await pool.query('select day::text from invoices order by day')).rows.map(({ day }) => day)
  }
  expect(await daysAfter('2026-03-01T23:59+09:00')).toEqual([])
  expect(await daysAfter('2026-03-02T03:00+09:00', '2026-03-02T05:00+09:00')).toEqual(['2026-03-01'])
  await expect(worker.call('billInShutdown', 'invoice:ada', '2026-03-04')).rejects.toThrow('aborted')
  await expect(pool.query('delete from tenants')).rejects.toThrow('foreign key')
  expect(await daysAfter()).toEqual(['2026-03-01'])
  expect(await daysAfter('2026-03-04T03:00+09:00')).toEqual(['2026-03-01', '2026-03-02', '2026-03-03'])
  await expect(worker.call('bill', 'ada', '2026-03-05')).rejects.toThrow('no tenant has the schedule ada')
}, 300_000)
