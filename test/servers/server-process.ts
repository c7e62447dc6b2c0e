// Starts, freezes and kills the child process of a test server, and makes sure that it does not outlive the tests.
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
const runningChildren = new Set<ChildProcess>()
process.prependOnceListener('exit', () => {
  for (const child of runningChildren) child.kill('SIGKILL')
})

export interface ServerProcessOptions {
  readonly program: string
  readonly args: readonly string[]
  /** From `createServerFolder`. The output goes to the file `log` in this folder, and `stop` removes the folder. */
  readonly folder: string
  /** Environment variables in addition to those of this process. */
  readonly env?: Readonly<Record<string, string>>
  /** From `serverUser`, for a program that refuses to run as root. */
  readonly user?: User | undefined
}

/** One server program. It can be started again after it has ended, with the data in its folder. */
export class ServerProcess {
  readonly #options: ServerProcessOptions
  readonly #logFile: string
  #child: ChildProcess | undefined
  #spawnError: Error | undefined

  constructor(options: ServerProcessOptions) {
    this.#options = options
    this.#logFile = join(options.folder, 'log')
  }

  get pid(): number | undefined {
    return this.#runningChild()?.pid
  }

  /** Launches the program and waits until it is ready. */
  async start(isReady: () => unknown, withinMs?: number): Promise<void> {
    this.launch()
    await this.waitUntilReady(isReady, withinMs)
  }

  /** Launches the program without waiting, because a cluster's members become ready only once they all run. */
  launch(): void {
    const { program, args, folder, env, user } = this.#options
    const logFd = openSync(this.#logFile, 'a')
    const child = spawn(program, args, {
      stdio: ['ignore', logFd, logFd],
      cwd: folder,
      env: { ...process.env, ...env },
      ...user,
    })
    closeSync(logFd)

    this.#child = child
    this.#spawnError = undefined
    runningChildren.add(child)
    child.on('error', (error) => {
      this.#spawnError = error
    })
    child.once('close', () => runningChildren.delete(child))
  }

  /** Waits until `isReady` is truthy. Rejects with the end of the log if the program exits or takes too long. */
  async waitUntilReady(isReady: () => unknown, withinMs = READY_WITHIN_MS): Promise<void> {
    const name = basename(this.#options.program)
    const check = () => {
      if (this.#runningChild() === undefined) throw this.#spawnError ?? new Error('it has ended')
      return isReady()
    }

    try {
      await waitUntil('ready', check, withinMs)
    } catch (cause) {
      const logTail = readFileSync(this.#logFile, 'utf8').slice(-2_000)
      await this.kill()
      throw new Error(`${name} does not start (${String(cause)}):\n${logTail}`, { cause })
    }
  }

  /** Pauses the process until `thaw`. Its connections stay open, but get no response. */
  freeze(): Promise<void> {
    return freeze(this.#runningChild())
  }

  thaw(): void {
    this.#runningChild()?.kill('SIGCONT')
  }

  /** Lets the test process exit while the server runs. */
  unref(): void {
    this.#child?.unref()
  }

  /** Sends the signal, and waits until the process has ended. */
  async kill(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    const child = this.#runningChild()
    if (child === undefined) return

    const exited = once(child, 'exit')
    child.ref()
    child.kill(signal)
    // A frozen process must be resumed before it can handle the signal.
    if (signal !== 'SIGKILL') child.kill('SIGCONT')
    await exited
  }

  /** Kills the process and its children, as a power failure does. */
  async killWithChildren(): Promise<void> {
    const pid = this.pid
    if (pid === undefined) return

    await this.freeze() // A frozen process forks no more children.
    await waitUntil(`the end of the children of ${pid}`, () => {
      const childPids = findChildPids(pid)
      // The frozen parent reaps no child, so each pid stays valid.
      for (const childPid of childPids) process.kill(childPid, 'SIGKILL')
      return childPids.length === 0
    })
    await this.kill()
  }

  /** Ends the process and removes its folder. */
  async stop(signal?: NodeJS.Signals): Promise<void> {
    await this.kill(signal)
    removeFolder(this.#options.folder)
  }

  #runningChild(): ChildProcess | undefined {
    const child = this.#child
    return child?.exitCode === null && child.signalCode === null ? child : undefined
  }
}
