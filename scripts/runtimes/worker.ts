// Bundles test/clients/runtimes/worker-main.mjs with the manual's recipe, serves it on workerd, and sends it requests.
import assert from 'node:assert/strict'
import { copyFileSync, writeFileSync } from 'node:fs'
import { request } from 'node:http'
import { builtinModules } from 'node:module'
import { join } from 'node:path'
import { build } from 'esbuild'
import { getOrInsert } from '../../src/core/maps.js'
import { freePort } from '../../test/servers/ports.js'
import { eventually } from '../applications/application.js'
import type { Fixture, Program } from './fixture.js'

const HOST = '127.0.0.1'
const COMPATIBILITY_DATE = '2027-01-01'
/** Ends a request that hangs. */
const REQUEST_TIMEOUT_MS = 120_000

/** `state` in worker-main.mjs. */
interface WorkerState {
  isPaused: boolean
  shouldFail: boolean
  started: number
  finished: number
  mostAtOnce: number
}

type Recipe = 'with-cache' | 'without-cache'

const bundles = new Map<Recipe, Promise<string>>()

export class Worker {
  readonly program: Program
  readonly #port: number

  static async start(fixture: Fixture, recipe: Recipe = 'without-cache'): Promise<Worker> {
    const port = await freePort()
    writeFileSync(join(fixture.folder, 'worker.js'), await getOrInsert(bundles, recipe, () => bundle(fixture, recipe)))
    writeFileSync(join(fixture.folder, 'config.capnp'), formatConfig(fixture, port))

    const worker = new Worker(fixture.start('workerd', ['serve', '--verbose', 'config.capnp']), port)
    await eventually('workerd listens', () => worker.program.hasEnded || worker.state().catch(() => false))
    assert.ok(!worker.program.hasEnded, 'workerd ended instead of listening')
    return worker
  }

  private constructor(program: Program, port: number) {
    this.program = program
    this.#port = port
  }

  fetch(path: string, init: RequestInit = {}): Promise<Response> {
    return fetch(`http://${HOST}:${this.#port}${path}`, { ...init, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) })
  }

  /** Applies the changes, and returns the whole state. */
  async state(changes: Partial<WorkerState> = {}): Promise<WorkerState> {
    const response = await this.fetch('/state', { method: 'POST', body: JSON.stringify(changes) })
    return (await response.json()) as WorkerState
  }

  /** Sends a request, resets its connection in the middle of its work, and then lets that work continue. */
  async disconnectDuringWork(path: string, options: { method?: string; headers?: Record<string, string> } = {}) {
    const { started } = await this.state({ isPaused: true })
    const sent = request({ host: HOST, port: this.#port, path, agent: false, ...options })
    const closed = new Promise((resolve) => sent.on('close', resolve))
    sent.on('error', () => {}).end()
    await eventually('the work starts', async () => (await this.state()).started > started)

    sent.socket?.resetAndDestroy()
    await closed
    // workerd has one thread, so it has seen the reset by the time that it has answered another request.
    await this.state()
    await this.state({ isPaused: false })
  }
}

async function bundle({ project }: Fixture, recipe: Recipe): Promise<string> {
  copyFileSync(join(project, `holdfast-${recipe}.mjs`), join(project, 'holdfast.mjs'))
  const { outputFiles } = await build({
    entryPoints: [join(project, 'worker-main.mjs')],
    write: false,
    bundle: true,
    format: 'esm',
    platform: 'neutral',
    mainFields: ['module', 'main'],
    conditions: ['workerd', 'worker'],
    external: ['node:*', 'cloudflare:*', 'pg-native', ...builtinModules],
    // The drivers are CommonJS, and require Node's modules.
    banner: { js: "import { createRequire as newRequire } from 'node:module'; const require = newRequire('/')" },
    logLevel: 'silent',
  })
  return outputFiles.map(({ text }) => text).join('')
}

/** The Worker listens on loopback. The service `internet` carries its outbound connections, and allows only loopback. */
function formatConfig({ urls }: Fixture, port: number): string {
  const bindings = Object.entries(urls).map(([name, url]) => `(name = "${name}", text = "${url}")`)
  return `using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  services = [
    (name = "main", worker = (
      modules = [(name = "worker.js", esModule = embed "worker.js")],
      bindings = [${bindings.join(', ')}],
      compatibilityDate = "${COMPATIBILITY_DATE}",
      compatibilityFlags = ["nodejs_compat"],
    )),
    (name = "internet", network = (allow = ["${HOST}/32"])),
  ],
  sockets = [(name = "http", address = "${HOST}:${port}", http = (), service = "main")],
);
`
}
