// Runs each `holdfast` line of the shell examples in the docs. The only changes are the test's own store, a free port,
// and a stub for each of the reader's own programs, such as `make` or `./report.sh`.
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { CLI_PATH, createWorkspace, type RunningProcess, type Workspace } from './harness.js'
import { runCliInProcess } from './in-process.js'

const root = new URL('../../', import.meta.url)
const docsPaths = readdirSync(new URL('docs', root), { recursive: true, encoding: 'utf8' }).map(
  (path) => `docs/${path}`,
)
/** The arguments of each example, without any comment or pipe. */
const examples = ['README.md', 'packages/cli/README.md', ...docsPaths.filter((path) => path.endsWith('.md'))]
  .flatMap((page) => readFileSync(new URL(page, root), 'utf8').match(/^```sh\n[\s\S]*?^```/gm) ?? [])
  .flatMap((block) => block.match(/(?<=^(npx )?holdfast ).+/gm) ?? [])
  .map((line) => line.replace(/ +([#|] .*|\\$)/, ''))

/** How to tell that a command which keeps running has started. */
const HAS_STARTED: Record<string, (workspace: Workspace, running: RunningProcess) => unknown> = {
  elect: (workspace) => workspace.read('started') !== '',
  schedule: async (workspace) => (await runCliInProcess(workspace, 'ls', '--json')).stdout.includes('"schedule"'),
  ui: (_, running) => running.stdout().includes('http://localhost:'),
}

/** Each stub logs its start in the file `started`. */
function startExample(workspace: Workspace, line: string): RunningProcess {
  mkdirSync(workspace.file('bin'))
  for (const program of ['bin/make', ...(line.match(/(?<= \.\/)\S+/g) ?? [])]) {
    writeFileSync(workspace.file(program), '#!/bin/sh\necho x >> started\n', { mode: 0o755 })
  }

  const args = line.replace(/ --store \S+/, '').replace(/^ui\b/, 'ui --port 0')
  const env = { ...workspace.env, PATH: `${workspace.file('bin')}:${workspace.env.PATH}` }
  return workspace.spawn('sh', ['-c', `exec "${process.execPath}" "${CLI_PATH}" ${args}`], env)
}

it('the docs have examples of the commands that start a program', () => {
  expect(examples.map((line) => line.split(' ')[0])).toEqual(expect.arrayContaining(['run', 'elect', 'schedule']))
})

it.each([...new Set(examples)])('the example "holdfast %s" exits with 0', async (line) => {
  const workspace = createWorkspace()

  const running = startExample(workspace, line)
  const hasStarted = HAS_STARTED[line.split(' ')[0] ?? '']
  if (hasStarted !== undefined) {
    await expect.poll(() => hasStarted(workspace, running), { timeout: 60_000, interval: 200 }).toBe(true)
    running.kill('SIGTERM')
  }

  const { code, stderr } = await running.exited
  expect(code, stderr).toBe(0)
  if (line.startsWith('run ')) expect(workspace.read('started')).not.toBe('')
})
