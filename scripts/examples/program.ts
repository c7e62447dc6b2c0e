// The process of one example. It runs in a temporary folder, under the newest Node of the tests.
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process'
import { once } from 'node:events'
import { copyFileSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { waitUntil } from '../../test/servers/waiting.js'
import { root } from './found.js'

const TIMEOUT_MS = 120_000
const NODE = join(root, 'test/clients/node_modules/.bin/node')
/** Some examples lose a lease on purpose, and schedules are stopped in the middle of a run. */
const STAGED_TROUBLE = /\[HOLDFAST_(LEASE_LOST|STORE_FAILING|RUN_INTERRUPTED|RUN_SKIPPED)\] HoldfastWarning/g

export class Program {
  readonly #child: ChildProcessWithoutNullStreams
  readonly #ended: Promise<unknown[]>
  #errors = ''

  /** The process inherits no environment, so it cannot pick up the address of a developer's own database. */
  constructor(args: readonly string[], env: NodeJS.ProcessEnv, files: readonly string[]) {
    const cwd = mkdtempSync(join(tmpdir(), 'holdfast-example-'))
    for (const file of files) copyFileSync(file, join(cwd, basename(file)))
    this.#child = spawn(NODE, args, { cwd, env: { ...env, HOME: cwd }, timeout: TIMEOUT_MS, killSignal: 'SIGKILL' })
    this.#child.stdout.resume()
    this.#child.stderr.on('data', (data) => {
      this.#errors += data
    })
    this.#ended = once(this.#child, 'close').finally(() => rmSync(cwd, { recursive: true, force: true }))
  }

  stopAfterOutput(): void {
    this.#child.stdout.once('data', () => this.#child.kill('SIGTERM'))
  }

  async succeeds(): Promise<void> {
    const [code, signal] = await this.#ended
    // A task reports the errors of its function as warnings, and goes on.
    if (code === 0 && !this.#errors.replace(STAGED_TROUBLE, '').includes('HoldfastWarning')) return
    const problem = signal === 'SIGKILL' ? `does not end within ${TIMEOUT_MS} ms` : `ends with ${code ?? signal}`
    throw new Error(`${problem}\n${this.#errors}`)
  }

  async listens(port: number): Promise<void> {
    const hasEnded = () => this.#child.exitCode !== null
    const answers = () => fetch(`http://localhost:${port}`, { method: 'HEAD' }).catch(() => false)
    await waitUntil(`a server on port ${port}`, async () => hasEnded() || (await answers()), TIMEOUT_MS)
    if (hasEnded()) throw new Error(`ends instead of listening\n${this.#errors}`)
  }

  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    await this.#ended
  }
}
