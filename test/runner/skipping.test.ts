// @module-tag servers
// A test whose server is not installed is skipped, except in CI. These tests run Vitest on generated files that
// require a missing program in a test, in a hook or at the top level, and check the summary of the run.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { lastLines } from '../../scripts/test/last-lines.js'
import { ROOT } from './projects.js'
import type { Summary } from './summary.js'

const REQUIRE_NATS = "requires('nats-server')"
/** Three of these four tests need NATS. */
const TESTS_NEEDING_NATS = `
it('in a test', () => ${REQUIRE_NATS})
it('needs nothing', () => {})
describe('in a hook', () => {
  beforeAll(() => ${REQUIRE_NATS})
  afterAll(() => { throw new Error('there is no server to stop') })
  it('one', () => {})
  it('two', () => {})
})`

/** Writes each source to `NAME.test.ts`, and runs Vitest on these files as if NATS were not installed. */
function runVitest(sources: Record<string, string>, env: NodeJS.ProcessEnv, extraArgs: readonly string[] = []) {
  mkdirSync(join(ROOT, '.cache'), { recursive: true })
  const folder = mkdtempSync(join(ROOT, '.cache/skipping-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))

  for (const [name, source] of Object.entries(sources)) {
    writeFileSync(
      join(folder, `${name}.test.ts`),
      `import { requires } from '../../test/servers/programs.js'\n${source}`,
    )
  }
  const test = { globals: true, runner: join(ROOT, 'test/runner/skipping.ts'), maxWorkers: 1 }
  writeFileSync(join(folder, 'vitest.config.mjs'), `export default ${JSON.stringify({ test })}`)

  const summaryPath = join(folder, 'summary.json')
  const args = [
    join(ROOT, 'node_modules/vitest/vitest.mjs'),
    'run',
    `--reporter=${join(ROOT, 'test/runner/summary.ts')}`,
    ...extraArgs,
  ]
  const { status } = spawnSync(process.execPath, args, {
    cwd: folder,
    env: { PATH: process.env.PATH, HOLDFAST_TEST_WITHOUT: 'nats-server', HOLDFAST_TEST_SUMMARY: summaryPath, ...env },
  })

  const summary: Summary = JSON.parse(readFileSync(summaryPath, 'utf8'))
  const { text, ok } = lastLines(summary, env.CI !== undefined)
  return { status, ok, folder, text: text.replaceAll(`${relative(ROOT, folder)}/`, '') }
}

it('a test, suite or file whose server is missing is skipped, and the summary names its file and how to run it', () => {
  const { status, ok, text } = runVitest(
    { inside: TESTS_NEEDING_NATS, top: `${REQUIRE_NATS}\nit('never loads', () => {})` },
    {},
  )

  expect(status).toBe(0)
  expect(ok).toBe(true)
  expect(text).toContain('4 skipped for lack of nats-server, in:\n  inside.test.ts\n  top.test.ts\n  to run them: ')
  expect(text).toMatch(/\n1 passed, 0 failed, 4 skipped$/)
})

it('a test that a filter leaves out is not counted as skipped, even if its server is missing', () => {
  const { text } = runVitest({ inside: TESTS_NEEDING_NATS }, {}, ['-t', 'hook one'])

  expect(text).toMatch(/\n0 passed, 0 failed, 1 skipped$/)
})

it('with CI set, a test whose server is missing fails', () => {
  const { status, ok, text } = runVitest({ inside: TESTS_NEEDING_NATS }, { CI: 'true' })

  expect(status).toBe(1)
  expect(ok).toBe(false)
  expect(text).toMatch(/\n1 passed, 3 failed$/)
})

it('a missing server does not hide other failures of tests and hooks', () => {
  const hook = "afterAll(() => { throw new Error('broken') })\nit('passes', () => {})"
  const { status, ok, text } = runVitest(
    { inside: `${TESTS_NEEDING_NATS}\nit('fails', () => expect(1).toBe(2))`, hook },
    {},
  )

  expect(status).toBe(1)
  expect(ok).toBe(false)
  expect(text).toContain('(fails): expected 1 to be 2')
  expect(text).toContain('(outside a test): broken')
  expect(text).toMatch(/\n2 passed, 2 failed, 3 skipped$/)
})

it('a skipped test still gets its exit handlers called, which stop the servers that it has started', () => {
  // The timer keeps the worker alive, as a running server does.
  const handler = "setInterval(() => {}, 1000); process.once('exit', () => writeFileSync('stopped', ''))"
  const source = `import { writeFileSync } from 'node:fs'\nit('starts a server', () => { ${handler}; ${REQUIRE_NATS} })`

  const { folder } = runVitest({ text: source }, {})

  expect(existsSync(join(folder, 'stopped'))).toBe(true)
})
