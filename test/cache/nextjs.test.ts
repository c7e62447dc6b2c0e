// The module of docs/guides/nextjs.md gives a process one client and one cache. The soak builds it in Next.js, together
// with the protected route of docs/guides/http.md, and runs both on Node 24.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it, onTestFinished } from 'vitest'
import { ofPages } from '../../scripts/examples/found.js'
import { ROOT } from '../runner/projects.js'
import { freePort } from '../servers/ports.js'
import { PostgresServer } from '../servers/postgres.js'
import { waitUntil } from '../servers/waiting.js'

const run = promisify(execFile)

/** The example of a guide whose first line names this file. */
const exampleOf = (guide: string, file: string): string =>
  ofPages.find(({ from, code }) => from === `docs/guides/${guide}.md` && code.startsWith(`// ${file}\n`))?.code ??
  expect.unreachable(`${guide}.md has no example ${file}`)

function application(files: Record<string, string>): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-next-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true, maxRetries: 3 }))
  for (const [path, text] of Object.entries({
    ...files,
    'lib/holdfast.js': exampleOf('nextjs', 'lib/holdfast.js'),
    'package.json': '{"type":"module"}',
  })) {
    mkdirSync(dirname(join(folder, path)), { recursive: true })
    writeFileSync(join(folder, path), text)
  }
  return folder
}

it('two instances of the module for Next.js share one client and one cache', async () => {
  const folder = application({
    'main.js': `const [a, b] = [await import('./lib/holdfast.js?page'), await import('./lib/holdfast.js?route')]
      console.log(JSON.stringify([a === b, a.leases === b.leases, a.prices === b.prices]))`,
  })
  mkdirSync(join(folder, 'node_modules'))
  symlinkSync(ROOT, join(folder, 'node_modules/holdfast'))
  symlinkSync(join(ROOT, 'node_modules/pg'), join(folder, 'node_modules/pg'))
  expect((await run(process.execPath, ['main.js'], { cwd: folder, env: {} })).stdout).toBe('[false,true,true]\n')
})

const IN_NEXT = {
  'app/layout.js': 'export default ({ children }) => <html><body>{children}</body></html>',
  'app/page.js': `import { prices } from '../lib/holdfast.js'
    export const dynamic = 'force-dynamic'
    export default async () => <p>{'price ' + (await prices.get(1)) + ', loads ' + prices.stats.loads}</p>`,
  'app/raise/route.js': `import { leases, pool, prices } from '../../lib/holdfast.js'
    export async function POST() {
      await leases.hold('price', () => prices.update(1, () => pool.query('update prices set price = price + 1')))
      return new Response('raised')
    }`,
  'app/orders/[id]/route.ts': exampleOf('http', 'app/orders/[id]/route.ts'),
  'app/orders/[id]/login.mjs': exampleOf('http', 'login.mjs'),
  'app/orders/[id]/leases.mjs': `import { memoryRecords } from 'holdfast/memory'
    export const records = memoryRecords()`,
  'app/own/[id]/route.ts': `import { idempotent } from 'holdfast/http'
    import { memoryRecords } from 'holdfast/memory'
    import type { NextRequest } from 'next/server'
    const handle = idempotent(memoryRecords(), { scope: () => 'all' })
    export const POST = handle(async (request: NextRequest, _run, { params }: RouteContext<'/own/[id]'>) =>
      Response.json([request.nextUrl.search, request.cookies.get('theme')?.value, await params, await request.json()]))
    export const PATCH = handle(async (request, run) => Response.json([run?.key, await request.json()]))`,
}

const PACKAGES = ['next@16.5.3', 'react@19', 'react-dom@19', 'pg@8', 'node@24']
const TYPES = ['typescript@5.9.3', '@types/react@19', '@types/node@24']

// Each bundler has its own check of a route's signature.
for (const bundler of process.env.HOLDFAST_SOAK ? ['turbopack', 'webpack'] : []) {
  it(`in a production build of Next.js with ${bundler}, a page shows an update, and routes are protected`, async () => {
    const postgres = await PostgresServer.start()
    onTestFinished(() => postgres.stop())
    await postgres.sql('create table prices (id int, price int); insert into prices values (1, 350)')
    const url = await buildAndStart(bundler, postgres.url)

    const get = async (path: string, method = 'GET') => (await fetch(`${url}${path}`, { method })).text()
    await waitUntil('Next.js listens', () => get('/').catch(() => false), 120_000)
    expect(await get('/')).toContain('price 350, loads 1')
    expect(await get('/raise', 'POST')).toBe('raised')
    expect(await get('/')).toContain('price 351, loads 2')

    async function send(method: string, path: string, key: string, body = '{"amount":100}') {
      const headers = { authorization: 'Bearer secret-1', 'idempotency-key': key, cookie: 'theme=dark' }
      const response = await fetch(`${url}${path}`, { method, headers, body })
      return [response.status, response.headers.get('idempotency-replayed'), await response.json()]
    }
    const [order, body] = [{ order: '7', paid: 100, key: 'ada:a' }, { amount: 100 }]
    expect(await send('POST', '/orders/7', 'a')).toEqual([201, null, order])
    expect(await send('POST', '/orders/7', 'a')).toEqual([201, 'true', order])
    expect(await send('POST', '/own/8?size=large', 'b')).toEqual([
      200,
      null,
      ['?size=large', 'dark', { id: '8' }, body],
    ])
    expect(await send('PATCH', '/own/8', 'c')).toEqual([200, null, ['all:c', body]])
    expect(await send('POST', '/orders/7', 'd', 'x'.repeat(2 ** 20 + 1))).toMatchObject([
      413,
      null,
      { code: 'BODY_TOO_LARGE' },
    ])
  }, 900_000)
}

/** Installs the packed Holdfast in a Next.js application, and returns the URL on which it will listen. */
async function buildAndStart(bundler: string, databaseUrl: string): Promise<string> {
  const cwd = application(IN_NEXT)
  const packed = await run('npm', ['pack', '--ignore-scripts', '--silent', '--pack-destination', cwd], { cwd: ROOT })
  const packages = [`./${packed.stdout.trim()}`, ...PACKAGES, ...TYPES]
  await run('npm', ['install', '--prefer-offline', '--no-audit', '--no-fund', ...packages], { cwd })

  const [node, next] = [join(cwd, 'node_modules/.bin/node'), join(cwd, 'node_modules/next/dist/bin/next')]
  const PATH = [dirname(node), process.env.PATH].join(delimiter)
  const env = { PATH, HOME: cwd, DATABASE_URL: databaseUrl, NEXT_TELEMETRY_DISABLED: '1' }
  expect((await run(node, ['--version'])).stdout).toMatch(/^v24\./)
  await run(node, [next, 'build', `--${bundler}`], { cwd, env })
  const port = await freePort()
  const server = spawn(node, [next, 'start', '-H', '127.0.0.1', '-p', `${port}`], { cwd, env })
  const closed = once(server, 'close')
  onTestFinished(async () => void (server.kill('SIGKILL') && (await closed)))
  return `http://127.0.0.1:${port}`
}
