// `holdfast ui --demo`: starts the processes of a small shop on a temporary SQLite file, and kills each process that
// becomes leader.
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { DEFAULT_THRESHOLDS, type ProblemThresholds } from '../../tasks/health/problems.js'
import { extraClientSearchPaths } from '../clients.js'
import { resolveCliFile } from '../files.js'
import { pathToSqliteUrl } from '../stores/sqlite/url.js'
import { createTemporaryFolder, deleteTemporaryFolder } from '../temporary-folder.js'

export const DEMO_THRESHOLDS: ProblemThresholds = { ...DEFAULT_THRESHOLDS, stuckMs: 4_000, noLeaderMs: 5_000 }

const PROGRAM = resolveCliFile('ui/demo-process.js')
const PROCESS_NAMES = ['web-1', 'web-2', 'web-3', 'worker-1']
/** How long the first leader runs before it is killed. This is long enough for one renewal of its lease. */
const FIRST_TERM_MS = 2_000
const LATER_TERM_MS = 45_000
const RESTART_DELAY_MS = 4_000

export class Demo {
  readonly #folder = createTemporaryFolder('holdfast-ui-')
  readonly url: string = pathToSqliteUrl(join(this.#folder, 'leases.db'))
  readonly #children = new Set<ChildProcess>()
  #leaderCount = 0
  #isStopped = false

  start(everySecond: () => void): void {
    for (const name of PROCESS_NAMES) this.#startAndKeepRunning(name)
    setInterval(everySecond, 1_000)
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    await Promise.all(Array.from(this.#children, (child) => child.kill('SIGKILL') && once(child, 'exit')))
    deleteTemporaryFolder(this.#folder)
  }

  #startAndKeepRunning(name: string): void {
    if (this.#isStopped) return
    const child = fork(PROGRAM, [this.url, name, ...extraClientSearchPaths()], {
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    })
    this.#children.add(child)
    // A child sends a message only when it has become the leader.
    child.once('message', () => {
      const termMs = this.#leaderCount === 0 ? FIRST_TERM_MS : LATER_TERM_MS
      this.#leaderCount++
      setTimeout(() => child.kill('SIGKILL'), termMs)
    })
    child.once('exit', () => {
      this.#children.delete(child)
      setTimeout(() => this.#startAndKeepRunning(name), RESTART_DELAY_MS)
    })
  }
}
