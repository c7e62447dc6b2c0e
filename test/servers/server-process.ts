// The child process of a test server: started, awaited, frozen and killed, and never left behind.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, openSync, readFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { removeFolder, type User } from './folders.js'
import { freeze } from './freezing.js'
import { findChildPids } from './ps.js'
import { waitUntil } from './waiting.js'

/** A little less than Vitest's `hookTimeout`, so that a failed start is reported with the server's log. */
const READY_WITHIN_MS = 280_000

/** The running servers. They are killed at exit, in case a test fails before it stops them. */
const running = new Set<ChildProcess>()
process.prependOnceListener('exit', () => {
  for (const child of running) child.kill('SIGKILL')
})

export interface ServerProcessOptions {
  readonly program: string
  readonly args: readonly string[]
  /** From `serverFolder`. The output goes to the file `log` in it, and `stop` removes it. */
  readonly folder: string
  /** Variables in addition to those of this process. */
  readonly env?: Readonly<Record<string, string>>
  /** From `serverUser`, for a program that refuses to run as root. */
  readonly user?: User | undefined
}

/** One server program. It can be started again after it has ended, with the data in its folder. */
export class ServerProcess {
  readonly #options: ServerProcessOptions
  readonly #log: string
  #child: ChildProcess | undefined
  #spawnError: Error | undefined

  constructor(options: ServerProcessOptions) {
    this.#options = options
    this.#log = join(options.folder, 'log')
  }

  get pid(): number | undefined {
    return this.#running()?.pid
  }

  /** Launches the program and waits until it is ready. */
  async start(isReady: () => unknown, withinMs?: number): Promise<void> {
    this.launch()
    await this.waitUntilReady(isReady, withinMs)
  }

  /** Launches the program without waiting: the members of a cluster only get ready together. */
  launch(): void {
    const { program, args, folder, env, user } = this.#options
    const log = openSync(this.#log, 'a')
    const child = spawn(program, args, {
      stdio: ['ignore', log, log],
      cwd: folder,
      env: { ...process.env, ...env },
      ...user,
    })
    closeSync(log)
    this.#child = child
    this.#spawnError = undefined
    running.add(child)
    child.on('error', (error) => {
      this.#spawnError = error
    })
    child.once('close', () => running.delete(child))
  }

  /** Waits for a truthy answer of `isReady`. Rejects with the end of the log if the program ends or takes too long. */
  async waitUntilReady(isReady: () => unknown, withinMs = READY_WITHIN_MS): Promise<void> {
    const name = basename(this.#options.program)
    const check = () => {
      if (this.#running() === undefined) throw this.#spawnError ?? new Error('it has ended')
      return isReady()
    }
    try {
      await waitUntil('ready', check, withinMs)
    } catch (cause) {
      const log = readFileSync(this.#log, 'utf8').slice(-2_000)
      await this.kill()
      throw new Error(`${name} does not start (${String(cause)}):\n${log}`, { cause })
    }
  }

  /** Pauses the process until `thaw`: connections stay open, and nothing is answered. */
  freeze(): Promise<void> {
    return freeze(this.#running())
  }

  thaw(): void {
    this.#running()?.kill('SIGCONT')
  }

  /** Lets the test process exit while the server runs. */
  unref(): void {
    this.#child?.unref()
  }

  /** Sends the signal, and waits until the process has ended. */
  async kill(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    const child = this.#running()
    if (child === undefined) return
    const exited = once(child, 'exit')
    child.ref()
    child.kill(signal)
    if (signal !== 'SIGKILL') child.kill('SIGCONT')
    await exited
  }

  /** Kills the process and its children, as a power failure does. */
  async killWithChildren(): Promise<void> {
    const pid = this.pid
    if (pid === undefined) return
    await this.freeze() // A frozen process forks no more children.
    await waitUntil(`the end of the children of ${pid}`, () => {
      const children = findChildPids(pid)
      // The frozen parent reaps no child, so each pid stays valid.
      for (const child of children) process.kill(child, 'SIGKILL')
      return children.length === 0
    })
    await this.kill()
  }

  /** Ends the process and removes its folder. */
  async stop(signal?: NodeJS.Signals): Promise<void> {
    await this.kill(signal)
    removeFolder(this.#options.folder)
  }

  #running(): ChildProcess | undefined {
    const child = this.#child
    return child?.exitCode === null && child.signalCode === null ? child : undefined
  }
}
