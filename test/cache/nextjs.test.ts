// The module of docs/guides/nextjs.md gives a process one client and one cache. The soak builds and runs it in Next.js.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it, onTestFinished } from 'vitest'
import { ROOT } from '../runner/projects.js'
import { freePort } from '../servers/ports.js'
import { PostgresServer } from '../servers/postgres.js'
import { waitUntil } from '../servers/waiting.js'

const run = promisify(execFile)
const page = readFileSync(join(ROOT, 'docs/guides/nextjs.md'), 'utf8')
const [, MODULE = ''] = /^```js\n([^`]*)^```/m.exec(page) ?? []

function application(files: Record<string, string>): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-next-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true, maxRetries: 3 }))
  for (const [path, text] of Object.entries({
    ...files,
    'lib/holdfast.js': MODULE,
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
}

for (const version of process.env.HOLDFAST_SOAK ? ['16.5.3'] : []) {
  it(`in a production build of Next.js ${version}, a page shows the update of a route handler`, async () => {
    const postgres = await PostgresServer.start()
    onTestFinished(() => postgres.stop())
    await postgres.sql('create table prices (id int, price int); insert into prices values (1, 350)')
    const cwd = application(IN_NEXT)
    const packed = await run('npm', ['pack', '--ignore-scripts', '--silent', '--pack-destination', cwd], { cwd: ROOT })
    const packages = [`./${packed.stdout.trim()}`, `next@${version}`, 'react@19', 'react-dom@19', 'pg@8']
    await run('npm', ['install', '--ignore-scripts', '--no-audit', '--no-fund', ...packages], { cwd })

    const next = join(cwd, 'node_modules/next/dist/bin/next')
    const env = { PATH: process.env.PATH, HOME: cwd, DATABASE_URL: postgres.url, NEXT_TELEMETRY_DISABLED: '1' }
    await run(process.execPath, [next, 'build'], { cwd, env })
    const port = await freePort()
    const server = spawn(process.execPath, [next, 'start', '-H', '127.0.0.1', '-p', `${port}`], { cwd, env })
    const closed = once(server, 'close')
    onTestFinished(async () => void (server.kill('SIGKILL') && (await closed)))

    const get = async (path: string, method = 'GET') =>
      (await fetch(`http://127.0.0.1:${port}${path}`, { method })).text()
    await waitUntil('Next.js listens', () => get('/').catch(() => false), 120_000)
    expect(await get('/')).toContain('price 350, loads 1')
    expect(await get('/raise', 'POST')).toBe('raised')
    expect(await get('/')).toContain('price 351, loads 2')
  }, 900_000)
}
