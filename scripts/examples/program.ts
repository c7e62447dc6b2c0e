// Runs one example as a child process, in a temporary folder and on the newest Node that the tests use.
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
const EXPECTED_WARNINGS = /\[HOLDFAST_(LEASE_LOST|STORE_FAILING|RUN_INTERRUPTED|RUN_SKIPPED)\] HoldfastWarning/g

export class Program {
  readonly #child: ChildProcessWithoutNullStreams
  readonly #exit: Promise<unknown[]>
  #stderr = ''

  /** The process inherits no environment, so it cannot pick up the address of a developer's own database. */
  constructor(args: readonly string[], env: NodeJS.ProcessEnv, files: readonly string[]) {
    const cwd = mkdtempSync(join(tmpdir(), 'holdfast-example-'))
    for (const file of files) copyFileSync(file, join(cwd, basename(file)))
    this.#child = spawn(NODE, args, { cwd, env: { ...env, HOME: cwd }, timeout: TIMEOUT_MS, killSignal: 'SIGKILL' })
    this.#child.stdout.resume()
    this.#child.stderr.on('data', (data) => {
      this.#stderr += data
    })
    this.#exit = once(this.#child, 'close').finally(() => rmSync(cwd, { recursive: true, force: true }))
  }

  stopAfterOutput(): void {
    this.#child.stdout.once('data', () => this.#child.kill('SIGTERM'))
  }

  async waitForSuccess(): Promise<void> {
    const [code, signal] = await this.#exit
    // The exit code is not enough, because a task reports its function's errors as warnings and keeps running.
    if (code === 0 && !this.#stderr.replace(EXPECTED_WARNINGS, '').includes('HoldfastWarning')) return
    const problem = signal === 'SIGKILL' ? `does not end within ${TIMEOUT_MS} ms` : `ends with ${code ?? signal}`
    throw new Error(`${problem}\n${this.#stderr}`)
  }

  async waitUntilListening(port: number): Promise<void> {
    const hasEnded = () => this.#child.exitCode !== null
    const responds = () => fetch(`http://localhost:${port}`, { method: 'HEAD' }).catch(() => false)
    await waitUntil(`a server on port ${port}`, async () => hasEnded() || (await responds()), TIMEOUT_MS)
    if (hasEnded()) throw new Error(`ends instead of listening\n${this.#stderr}`)
  }

  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    await this.#exit
  }
}
