// The examples of the guides do what their pages say when their process is killed or frozen. They run unchanged, so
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

vi.setConfig({ maxConcurrency: 10 })
const until = <T>(condition: () => T | Promise<T>) => waitUntil(String(condition), condition, 120_000)

let postgres: PostgresServer
beforeAll(async () => {
  postgres = await PostgresServer.start({ settings: ['max_connections = 300'] })
})
afterAll(() => postgres.stop())

interface Running {
  readonly child: ChildProcess
  readonly url: string
  output: string
}

describe.concurrent.each(['SIGKILL', 'SIGSTOP'] as const)('after %s', (signal) => {
  /** Writes the files of a page. Returns a function that starts one more process of the example. */
  async function prepare(guide: string, example: string, { onTestFailed, onTestFinished }: TestContext) {
    const page = `docs/guides/${guide}.md`
    const cwd = join(root, '.cache/guides', `${example}-${signal}`)
    mkdirSync(cwd, { recursive: true })
    for (const [name, code] of Object.entries(modulesOf(page))) writeFileSync(join(cwd, `${name}.mjs`), code)
    const database = await createDatabase(postgres, page, `${example}-${signal}`)
    return async (): Promise<Running> => {
      const env = { ...process.env, ...fastStartEnv(), ...database, PORT: String(await freePort()) }
      const child = spawn(process.execPath, [`${example}.mjs`], { cwd, env, stdio: ['ignore', 'pipe', 'pipe'] })
      let errors = ''
      child.stderr.on('data', (text) => (errors += text))
      onTestFailed(() => console.error(errors))
      onTestFinished(() => void child.kill('SIGKILL'))
      const running = { child, url: `http://localhost:${env.PORT}`, output: '' }
      child.stdout.on('data', (text) => (running.output += text))
      return running
    }
  }

  it.for([
    ['leader-election', 'mailer', 1],
    ['leader-election', 'rates', 1],
    ['partitions', 'orders', 16],
  ] as const)('%s, %s.mjs: another process takes over all the work', async ([guide, example, parts], context) => {
    const start = await prepare(guide, example, context)
    const doesAll = ({ output }: Running) => new Set(output.match(/.+\n/g)).size === parts
    const first = await start()
    await until(() => doesAll(first))
    first.child.kill(signal)
    const second = await start()
    await until(() => doesAll(second))
    second.child.kill('SIGTERM')
    await until(() => second.child.exitCode !== null)
    expect(second.child.exitCode).toBe(0)
    if (signal === 'SIGKILL') return
    first.output = ''
    first.child.kill('SIGCONT')
    await until(() => doesAll(first))
  })

  it('export.mjs: another process finishes the run, and exports no part twice', async (context) => {
    const start = await prepare('scheduled-jobs', 'export', context)
    const first = await start()
    const [, run] = await until(() => /part 1 of (.+)\n/.exec(first.output))
    first.child.kill(signal)
    const second = await start()
    await until(() => second.output.includes(`part 8 of ${run}`))
    const lines = (first.output + second.output).split('\n')
    expect(lines).toEqual([...new Set(lines)])
  })

  it('customers.mjs: another process answers for the customer', async (context) => {
    const start = await prepare('partitions', 'customers', context)
    const ask = ({ url }: Running) =>
      fetch(`${url}/42`, { redirect: 'manual' })
        .then(async (response) => (await response.text()) || response.headers.get('location'))
        .catch(() => null)
    const ada = '{"id":"42","name":"Ada"}'
    const first = await start()
    await until(async () => first.output !== '' && (await ask(first)) === ada)
    first.child.kill(signal)
    const second = await start()
    await until(async () => second.output !== '' && (await ask(second)) === ada)
    if (signal === 'SIGKILL') return
    first.child.kill('SIGCONT')
    expect(await until(() => ask(first))).toBe(`${second.url}/42`)
  })
})
