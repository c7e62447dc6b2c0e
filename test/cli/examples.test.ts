// Runs each `holdfast` line of the shell examples in the docs. The only changes are the test's own store, a free port,
// and a stand-in for each program of the reader.
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { CLI_PATH, createWorkspace, type RunningProcess, type Workspace } from './harness.js'
import { runCliInProcess } from './in-process.js'

const root = new URL('../../', import.meta.url)
const guides = readdirSync(new URL('docs', root), { recursive: true, encoding: 'utf8' }).map((path) => `docs/${path}`)
const commentedLines = ['README.md', 'packages/cli/README.md', ...guides.filter((path) => path.endsWith('.md'))]
  .flatMap((page) => readFileSync(new URL(page, root), 'utf8').match(/^```sh\n[\s\S]*?^```/gm) ?? [])
  .flatMap((block) => block.match(/(?<=^(npx )?holdfast ).+/gm) ?? [])
const lines = commentedLines.map((line) => line.replace(/ +[#|] .*/, ''))

/** How to tell that a command which keeps running has started. */
const HAS_STARTED: Record<string, (at: Workspace, running: RunningProcess) => unknown> = {
  elect: (at) => at.read('started') !== '',
  schedule: async (at) => (await runCliInProcess(at, 'ls', '--json')).stdout.includes('"schedule"'),
  ui: (_, running) => running.stdout().includes('http://localhost:'),
}

function start(at: Workspace, line: string): RunningProcess {
  mkdirSync(at.file('bin'))
  for (const program of ['bin/make', ...(line.match(/(?<= \.\/)\S+/g) ?? [])]) {
    writeFileSync(at.file(program), '#!/bin/sh\necho x >> started\n', { mode: 0o755 })
  }
  const args = line.replace(/ --store \S+/, '').replace(/^ui\b/, 'ui --port 0')
  const env = { ...at.env, PATH: `${at.file('bin')}:${at.env.PATH}` }
  return at.spawn('sh', ['-c', `exec "${process.execPath}" "${CLI_PATH}" ${args}`], env)
}

it('the docs have examples of the commands that start a program', () => {
  expect(lines.map((line) => line.split(' ')[0])).toEqual(expect.arrayContaining(['run', 'elect', 'schedule']))
})

it('each example with a cron pattern names a time zone', () => {
  expect(lines.filter((line) => line.includes('* *') && !line.includes('--timezone'))).toEqual([])
})

it("each example for a crontab names its store, because cron does not have the shell's variables", () => {
  expect(commentedLines.filter((line) => /#.*crontab/.test(line) && !line.includes('--store'))).toEqual([])
})

it.each([...new Set(lines)])('holdfast %s exits with 0', async (line) => {
  const at = createWorkspace()
  const running = start(at, line)
  const hasStarted = HAS_STARTED[line.split(' ')[0] ?? '']
  if (hasStarted !== undefined) {
    await expect.poll(() => hasStarted(at, running), { timeout: 60_000, interval: 200 }).toBe(true)
    running.kill('SIGTERM')
  }
  const { code, stderr } = await running.exited
  expect(code, stderr).toBe(0)
  if (line.startsWith('run ')) expect(at.read('started')).not.toBe('')
})
