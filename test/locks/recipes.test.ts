// @module-tag servers
// Tests code that users copy: the signal handlers in the docs and examples, and the run coordinator of
// examples/node-cron, which runs here exactly as it is printed.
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

const readRepoFile = (path: string) => readFileSync(join(ROOT, path), 'utf8')

/** Returns the code block of a Markdown page that starts with the comment `// fileName`. */
const readCodeBlock = (page: string, fileName: string) =>
  new RegExp(`^// ${fileName}[^]*?(?=^\`\`\`)`, 'm').exec(readRepoFile(page))?.[0] ?? ''

// `process.once` removes the handler after the first signal, so a repeated signal would kill the process.
it('the docs, examples and library never register a signal handler with process.once', () => {
  const gitArgs = ['ls-files', 'README.md', 'docs/*.md', 'examples/*.ts', 'examples/*.js', 'src/*.ts', ':!src/cli']
  const files = execFileSync('git', gitArgs, { cwd: ROOT, encoding: 'utf8' }).trim().split('\n')

  const oneTimeHandler = /SIG(INT|TERM).*process\.once|process\.once\('SIG/
  expect(files.filter((path) => oneTimeHandler.test(readRepoFile(path)))).toEqual([])
})

it('with the documented node-cron coordinator, two processes never start the same scheduled run', async () => {
  const postgres = await PostgresServer.start()
  onTestFinished(() => postgres.stop())

  // Builds an application from the docs. It prints the time of each run, and the reason for each skipped run.
  const cwd = mkdtempSync(join(tmpdir(), 'holdfast-cron-'))
  onTestFinished(() => rmSync(cwd, { recursive: true, force: true }))
  mkdirSync(join(cwd, 'node_modules'))
  const packages = { holdfast: '', pg: 'node_modules/pg', 'node-cron': 'test/clients/orms/node_modules/node-cron' }
  for (const [name, path] of Object.entries(packages)) symlinkSync(join(ROOT, path), join(cwd, 'node_modules', name))
  writeFileSync(join(cwd, 'leases.mjs'), readCodeBlock('docs/getting-started.md', 'leases.mjs'))
  const reportSkips =
    "for (const task of cron.getTasks().values()) task.on('execution:skipped', (e) => console.log(e.reason))"
  writeFileSync(join(cwd, 'cron.mjs'), readCodeBlock('examples/node-cron/README.md', 'cron.mjs') + reportSkips)

  const lines: string[] = []
  const env = { DATABASE_URL: postgres.url }
  const children = [1, 2].map(() => {
    const child = spawn(process.execPath, ['cron.mjs'], { cwd, env, stdio: ['ignore', 'pipe', 'ignore'] })
    onTestFinished(() => void child.kill('SIGKILL'))
    createInterface(child.stdout).on('line', (line) => lines.push(line))
    return { child, closed: once(child, 'close') }
  })

  // node-cron skips a run as `not-elected` if the coordinator has given it to the other process.
  await waitUntil(
    'two runs were left to the other process',
    () => lines.filter((line) => line === 'not-elected')[1],
    100_000,
  )
  for (const { child } of children) child.kill('SIGTERM')
  const exits = await Promise.all(children.map(({ closed }) => closed))
  expect(exits.map(([code]) => code)).toEqual([0, 0])

  const runTimes = lines.filter((line) => /^\d{4}-/.test(line))
  expect(runTimes.length).toBeGreaterThan(0)
  expect(runTimes).toEqual([...new Set(runTimes)])
})
