// The guide's example on schedules that tenants edit, unchanged, in two processes on Postgres.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { ofPages, root } from '../../scripts/examples/found.js'
import { createDatabase } from '../../scripts/examples/servers.js'
import { Context } from '../../src/client/context.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { problemsOf } from '../../src/tasks/health/problems.js'
import { FactsReader } from '../../src/tasks/health/reader.js'
import { bundled } from '../bundled.js'
import { Remote } from '../cache/remote.js'
import { PostgresServer } from '../servers/postgres.js'
import { waitUntil } from '../servers/waiting.js'
import type { Tenants } from './programs/tenants.js'

const PAGE = 'docs/guides/scheduled-jobs.md'
const EVERY_SECOND = '* * * * * *'
const until = (what: string, condition: () => Promise<unknown>) => waitUntil(what, condition, 120_000)

async function startTwo() {
  const folder = join(root, '.cache/guides/digests')
  mkdirSync(folder, { recursive: true })
  for (const { name, code } of ofPages.filter(({ from }) => from === PAGE || from === 'docs/getting-started.md'))
    writeFileSync(join(folder, `${name}.mjs`), code)
  const postgres = await PostgresServer.start()
  const environment = await createDatabase(postgres, PAGE)
  const program = await bundled(new URL('programs/tenants.ts', import.meta.url))
  const start = () => new Remote<Tenants>(program, [join(folder, 'digests.mjs'), JSON.stringify(environment)])
  const [a, b] = [start(), start()]
  const pool = new pg.Pool({ connectionString: environment.DATABASE_URL })
  onTestFinished(async () => {
    for (const each of [a, b]) each.kill()
    await pool.end().finally(() => postgres.stop())
  })
  await Promise.all([a.call('sent'), b.call('sent')])
  // Each process has to follow the valid rows behind this one.
  await pool.query("insert into digests values ('invalid', '61 * * * *', true)")
  return { a, b, reader: new FactsReader(new Context({ store: postgresStore(pool), onEvent() {} })) }
}

it('tenants add, switch, change and remove schedules without a double run, stale work or a problem', async () => {
  const { a, b, reader } = await startTwo()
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
  const onMs = Date.now()
  await a.call('save', 'ada', EVERY_SECOND, true)
  await threeMoreRuns('ada')

  await b.call('remove', 'bob')
  const removedMs = Date.now()
  await a.call('save', 'ada', '*/2 * * * * *', true)
  const changedMs = Date.now()
  await threeMoreRuns('ada')

  await b.call('save', 'ada', 'CRON_TZ=Asia/Tokyo 0 0 29 2 *', true)
  await until('no run would be missed in the next hour', async () => (await problemsIn(3_600_000)).length === 0)
  // `forget` starts after 15 seconds, and takes 30 more.
  if (process.env.HOLDFAST_SOAK)
    await until('bob is forgotten', async () => (await reader.read()).tasks.every(({ key }) => key !== 'bob'))

  const [ada, bob] = [await timesOf('ada'), await timesOf('bob')]
  expect({
    repeated: [ada, bob].flatMap((times) => times.filter((time, index) => times.indexOf(time) !== index)),
    whileOff: [...ada.filter((time) => time > offMs && time < onMs), ...(await timesOf('never-on'))],
    ofOldPattern: ada.filter((time) => time > changedMs && time % 2_000 !== 0),
    afterRemoval: bob.filter((time) => time > removedMs),
  }).toEqual({ repeated: [], whileOff: [], ofOldPattern: [], afterRemoval: [] })
}, 300_000)
