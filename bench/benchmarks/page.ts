// How long the page takes to show its first rows, and how long `holdfast ui --demo` takes to show all its problems.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { fileURLToPath } from 'node:url'
import { createLeases, type LeaseStore } from 'holdfast'
import { postgresStore } from 'holdfast/postgres'
import { redisStore } from 'holdfast/redis'
import { createUi } from 'holdfast/ui'
import { Redis } from 'ioredis'
import pg from 'pg'
import type { Page } from 'playwright-core'
import { launchChromium } from '../../test/servers/chromium.js'
import { PostgresServer } from '../../test/servers/postgres.js'
import { RedisServer } from '../../test/servers/redis.js'
import type { Defer, Sample, Samples } from '../harness/benchmark.js'

const COLUMN = 'shown after, ms'
const LEASES = 10_000
const AT_ONCE = 500

/** Measures in the browser, from the start of the navigation to the end of the first frame with a row. */
const TIME_OF_FIRST_ROWS = `window.firstRowsMs = new Promise((resolve) => {
  const afterFrame = () => requestAnimationFrame(() => setTimeout(() => resolve(performance.now())))
  new MutationObserver(() => document.querySelector('tbody tr') && afterFrame())
    .observe(document, { childList: true, subtree: true })
})`

/** The first page of a new Chromium waits for its processes and fonts. A user's browser is running already. */
async function runningBrowser(defer: Defer): Promise<Page> {
  const browser = await launchChromium()
  defer(() => browser.close())
  const page = await browser.newPage()
  await page.setContent('<p>Another site')
  return page
}

async function firstRows(store: LeaseStore, defer: Defer): Promise<Sample> {
  const acquire = (n: number) =>
    store.acquire({ key: `invoice:${n}`, claim: `c${n}`, holder: `web-${n % 7}`, ttlMs: 600_000 })
  for (let first = 0; first < LEASES; first += AT_ONCE) {
    await Promise.all(Array.from({ length: AT_ONCE }, (_, n) => acquire(first + n)))
  }
  const leases = createLeases({ store })
  defer(() => leases.close())
  const server = createServer(createUi({ leases })).listen(0, '127.0.0.1')
  defer(() => server.close())
  await once(server, 'listening')
  const page = await runningBrowser(defer)
  await page.addInitScript(TIME_OF_FIRST_ROWS)
  await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)
  return { [COLUMN]: await page.evaluate<number>('firstRowsMs') }
}

async function onRedis(_seconds: number, defer: Defer): Promise<Sample> {
  const server = await RedisServer.start()
  defer(() => server.stop())
  const client = new Redis(server.port, '127.0.0.1')
  defer(() => client.disconnect())
  return firstRows(redisStore(client), defer)
}

async function onPostgres(_seconds: number, defer: Defer): Promise<Sample> {
  const server = await PostgresServer.start()
  defer(() => server.stop())
  const pool = new pg.Pool({ connectionString: server.url })
  defer(() => pool.end())
  return firstRows(postgresStore(pool), defer)
}

async function demo(_seconds: number, defer: Defer): Promise<Sample> {
  const page = await runningBrowser(defer)
  const startMs = performance.now()
  const main = fileURLToPath(new URL('../../dist/cli/main.js', import.meta.url))
  const child = spawn(process.execPath, [main, 'ui', '--demo', '--port', '0'], { stdio: ['ignore', 'pipe', 'inherit'] })
  defer(() => child.kill('SIGINT') && once(child, 'exit'))
  const [line] = await once(child.stdout, 'data')
  await page.goto(/http:\S+/.exec(String(line))?.[0] ?? '')
  const problems = page.getByRole('region', { name: 'Problems' })
  for (const name of [/invoice:42/, /send-reminders/]) await problems.getByRole('link', { name }).waitFor()
  return { [COLUMN]: performance.now() - startMs }
}

export default {
  title: 'The page in a running Chromium',
  seconds: 1,
  isSingle: true,
  subjects: [
    { name: 'first rows of 10,000 leases in Redis', run: onRedis },
    { name: 'first rows of 10,000 leases in Postgres', run: onPostgres },
    { name: 'the problems of `ui --demo`', run: demo },
  ],
} satisfies Samples
