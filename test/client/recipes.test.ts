// Checks the signal handlers of the docs and examples, and runs the coordinator for node-cron as it is written there.
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { expect, it, onTestFinished } from 'vitest'
import { ROOT } from '../runner/projects.js'
import { PostgresServer } from '../servers/postgres.js'
import { waitUntil } from '../servers/waiting.js'

const read = (path: string) => readFileSync(join(ROOT, path), 'utf8')
const blockOf = (page: string, name: string) =>
  new RegExp(`^// ${name}[^]*?(?=^\`\`\`)`, 'm').exec(read(page))?.[0] ?? ''

it('no signal handler of the docs or examples removes itself, which lets a repeated signal end the process', () => {
  const paths = ['ls-files', 'README.md', 'docs/*.md', 'examples/*.ts', 'examples/*.js', 'src/*.ts', ':!src/cli']
  const files = execFileSync('git', paths, { cwd: ROOT, encoding: 'utf8' }).trim().split('\n')
  expect(files.filter((path) => /SIG(INT|TERM).*process\.once|process\.once\('SIG/.test(read(path)))).toEqual([])
})

it('with the coordinator for node-cron, two processes run each scheduled time once', async () => {
  const postgres = await PostgresServer.start()
  onTestFinished(() => postgres.stop())
  const cwd = mkdtempSync(join(tmpdir(), 'holdfast-cron-'))
  onTestFinished(() => rmSync(cwd, { recursive: true, force: true }))
  mkdirSync(join(cwd, 'node_modules'))
  const packages = { holdfast: '', pg: 'node_modules/pg', 'node-cron': 'test/clients/orms/node_modules/node-cron' }
  for (const [name, path] of Object.entries(packages)) symlinkSync(join(ROOT, path), join(cwd, 'node_modules', name))
  writeFileSync(join(cwd, 'leases.mjs'), blockOf('docs/getting-started.md', 'leases.mjs'))
  const reportSkips =
    "for (const task of cron.getTasks().values()) task.on('execution:skipped', (e) => console.log(e.reason))"
  writeFileSync(join(cwd, 'cron.mjs'), blockOf('docs/guides/migrating.md', 'cron.mjs') + reportSkips)

  const lines: string[] = []
  const env = { PGHOST: '127.0.0.1', PGPORT: `${postgres.port}`, PGUSER: 'postgres' }
  const children = [1, 2].map(() => {
    const child = spawn(process.execPath, ['cron.mjs'], { cwd, env, stdio: ['ignore', 'pipe', 'ignore'] })
    onTestFinished(() => void child.kill('SIGKILL'))
    createInterface(child.stdout).on('line', (line) => lines.push(line))
    return { child, closed: once(child, 'close') }
  })
  await waitUntil(
    'two runs were left to the other process',
    () => lines.filter((line) => line === 'not-elected')[1],
    100_000,
  )
  for (const { child } of children) child.kill('SIGTERM')
  expect((await Promise.all(children.map(({ closed }) => closed))).map(([code]) => code)).toEqual([0, 0])
  const times = lines.filter((line) => /^\d{4}-/.test(line))
  expect(times.length).toBeGreaterThan(0)
  expect(times).toEqual([...new Set(times)])
})
