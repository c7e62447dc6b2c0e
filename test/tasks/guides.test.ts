// @module-tag alone
// Runs the examples of the guides and of examples/export as real processes, and checks that they fail over as their
// pages say. Each test kills or freezes the first process, and then starts a second. The examples run unchanged, so
// each takeover waits for the default TTL.
import { type ChildProcess, spawn } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it, type TestContext, vi } from 'vitest'
import { root } from '../../scripts/examples/found.js'
import { createDatabase } from '../../scripts/examples/servers.js'
import { modulesOf } from '../../scripts/examples/set-up.js'
import { fastStartEnv } from '../runner/fast-start.js'
import { freePort } from '../servers/ports.js'
import { PostgresServer } from '../servers/postgres.js'
import { waitUntil } from '../servers/waiting.js'

vi.setConfig({ maxConcurrency: 8 })
const waitFor = <T>(condition: () => T | Promise<T>) => waitUntil(String(condition), condition, 120_000)

let postgres: PostgresServer
beforeAll(async () => {
  // All eight tests run concurrently, and each of their processes has its own connection pool.
  postgres = await PostgresServer.start({ settings: ['max_connections = 300'] })
})
afterAll(() => postgres.stop())

interface ExampleProcess {
  readonly child: ChildProcess
  readonly url: string
  output: string
}

describe.concurrent.each(['SIGKILL', 'SIGSTOP'] as const)('after %s', (signal) => {
  /** Writes the files of a page and creates a database. Returns a function that starts a process of the example. */
  async function prepareExample(page: string, example: string, { onTestFailed, onTestFinished }: TestContext) {
    const cwd = join(root, '.cache/guides', `${example}-${signal}`)
    mkdirSync(cwd, { recursive: true })
    for (const [name, code] of Object.entries(modulesOf(page))) writeFileSync(join(cwd, `${name}.mjs`), code)
    const databaseEnv = await createDatabase(postgres, page, `${example}-${signal}`)

    return async (): Promise<ExampleProcess> => {
      const env = { ...process.env, ...fastStartEnv(), ...databaseEnv, PORT: String(await freePort()) }
      const child = spawn(process.execPath, [`${example}.mjs`], { cwd, env, stdio: ['ignore', 'pipe', 'pipe'] })

      let stderr = ''
      child.stderr.on('data', (text) => (stderr += text))
      onTestFailed(() => console.error(stderr))
      onTestFinished(() => void child.kill('SIGKILL'))

      const exampleProcess = { child, url: `http://localhost:${env.PORT}`, output: '' }
      child.stdout.on('data', (text) => (exampleProcess.output += text))
      return exampleProcess
    }
  }

  // A leader always prints the same line, and the owner of partitions prints a different line for each.
  it.for([
    ['leader-election', 'mailer', 1],
    ['partitions', 'orders', 16],
  ] as const)('%s, %s.mjs: another process takes over all the work', async ([guide, example, lineCount], context) => {
    const startProcess = await prepareExample(`docs/guides/${guide}.md`, example, context)
    const doesAllWork = ({ output }: ExampleProcess) => new Set(output.match(/.+\n/g)).size === lineCount
    const first = await startProcess()
    await waitFor(() => doesAllWork(first))

    first.child.kill(signal)
    const second = await startProcess()
    await waitFor(() => doesAllWork(second))

    second.child.kill('SIGTERM')
    await waitFor(() => second.child.exitCode !== null)
    expect(second.child.exitCode).toBe(0)

    // A frozen process takes the work back after it resumes.
    if (signal === 'SIGKILL') return
    first.output = ''
    first.child.kill('SIGCONT')
    await waitFor(() => doesAllWork(first))
  })

  it('export.mjs: another process finishes the run, and exports no part twice', async (context) => {
    const startProcess = await prepareExample('examples/export/README.md', 'export', context)
    const first = await startProcess()
    const [, scheduledFor] = await waitFor(() => /part 1 of (.+)\n/.exec(first.output))

    first.child.kill(signal)
    const second = await startProcess()
    await waitFor(() => second.output.includes(`part 8 of ${scheduledFor}`))

    const lines = (first.output + second.output).split('\n')
    expect(lines).toEqual([...new Set(lines)])
  })

  it('customers.mjs: another process serves the requests for the customer', async (context) => {
    const startProcess = await prepareExample('docs/guides/partitions.md', 'customers', context)
    /** Returns the response's body, the target of a redirect, or null if there is neither. */
    const requestCustomer = ({ url }: ExampleProcess) =>
      fetch(`${url}/42`, { redirect: 'manual' })
        .then(async (response) => (await response.text()) || response.headers.get('location'))
        .catch(() => null)
    const customerJson = '{"id":"42","name":"Ada"}'
    // The example prints its first line when its server is listening.
    const first = await startProcess()
    await waitFor(async () => first.output !== '' && (await requestCustomer(first)) === customerJson)

    first.child.kill(signal)
    const second = await startProcess()
    await waitFor(async () => second.output !== '' && (await requestCustomer(second)) === customerJson)

    // A frozen process redirects to the new owner after it resumes.
    if (signal === 'SIGKILL') return
    first.child.kill('SIGCONT')
    expect(await waitFor(() => requestCustomer(first))).toBe(`${second.url}/42`)
  })
})
