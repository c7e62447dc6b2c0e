// Runs the test runner on files that need a missing program in each possible place, and reads the summary.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { lastLines } from '../../scripts/test/last-lines.js'
import { ROOT } from './projects.js'
import type { Summary } from './summary.js'

const NEEDS = "requires('nats-server')"
const LACKING = `
it('in a test', () => ${NEEDS})
it('needs nothing', () => {})
describe('in a hook', () => {
  beforeAll(() => ${NEEDS})
  afterAll(() => { throw new Error('there is no server to stop') })
  it('one', () => {})
  it('two', () => {})
})`

/** Runs test files with these texts on a machine without NATS. */
function run(texts: Record<string, string>, env: NodeJS.ProcessEnv, options: readonly string[] = []) {
  mkdirSync(join(ROOT, '.cache'), { recursive: true })
  const folder = mkdtempSync(join(ROOT, '.cache/skipping-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  for (const [name, text] of Object.entries(texts)) {
    writeFileSync(join(folder, `${name}.test.ts`), `import { requires } from '../../test/servers/programs.js'\n${text}`)
  }
  const test = { globals: true, runner: join(ROOT, 'test/runner/skipping.ts'), maxWorkers: 1 }
  writeFileSync(join(folder, 'vitest.config.mjs'), `export default ${JSON.stringify({ test })}`)
  const path = join(folder, 'summary.json')
  const args = [
    join(ROOT, 'node_modules/vitest/vitest.mjs'),
    'run',
    `--reporter=${join(ROOT, 'test/runner/summary.ts')}`,
    ...options,
  ]
  const { status } = spawnSync(process.execPath, args, {
    cwd: folder,
    env: { PATH: process.env.PATH, HOLDFAST_TEST_WITHOUT: 'nats-server', HOLDFAST_TEST_SUMMARY: path, ...env },
  })
  const summary: Summary = JSON.parse(readFileSync(path, 'utf8'))
  const { text, ok } = lastLines(summary, env.CI !== undefined)
  return { status, ok, folder, text: text.replaceAll(`${relative(ROOT, folder)}/`, '') }
}

it('a test, suite or file whose server is missing is skipped, and the last lines name its file and a command', () => {
  const { status, ok, text } = run({ inside: LACKING, top: `${NEEDS}\nit('never loads', () => {})` }, {})
  expect({ status, ok }).toEqual({ status: 0, ok: true })
  expect(text).toContain('4 skipped for lack of nats-server, in:\n  inside.test.ts\n  top.test.ts\n  to run them: ')
  expect(text).toMatch(/\n1 passed, 0 failed, 4 skipped$/)
})

it('a test that a filter leaves out is not counted as skipped, even if its server is missing', () => {
  const { text } = run({ inside: LACKING }, {}, ['-t', 'hook one'])
  expect(text).toMatch(/\n0 passed, 0 failed, 1 skipped$/)
})

it('with CI set, a test whose server is missing fails', () => {
  const { status, ok, text } = run({ inside: LACKING }, { CI: 'true' })
  expect({ status, ok }).toEqual({ status: 1, ok: false })
  expect(text).toMatch(/\n1 passed, 3 failed$/)
})

it('other errors of tests and hooks stay failures beside a missing server', () => {
  const hook = "afterAll(() => { throw new Error('broken') })\nit('passes', () => {})"
  const { status, ok, text } = run({ inside: `${LACKING}\nit('fails', () => expect(1).toBe(2))`, hook }, {})
  expect({ status, ok }).toEqual({ status: 1, ok: false })
  expect(text).toContain('(fails): expected 1 to be 2')
  expect(text).toContain('(outside a test): broken')
  expect(text).toMatch(/\n2 passed, 2 failed, 3 skipped$/)
})

it('the exit handlers of a skipped test run, which stop the servers that it has started', () => {
  // The timer keeps the worker alive, as a running server does.
  const handler = "setInterval(() => {}, 1000); process.once('exit', () => writeFileSync('stopped', ''))"
  const text = `import { writeFileSync } from 'node:fs'\nit('starts a server', () => { ${handler}; ${NEEDS} })`
  expect(existsSync(join(run({ text }, {}).folder, 'stopped'))).toBe(true)
})
