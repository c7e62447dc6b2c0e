// Injects faults into real processes and servers. A test starts programs that take commands on stdin, kills or freezes
// them, and reads their output. The programs are stopped by pid after each test, even a failed one.

import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterEach } from 'vitest'
import { fastStartEnv } from '../runner/fast-start.js'
import { programPath } from '../servers/programs.js'
import { readThreadStates } from '../servers/ps.js'
import { pollRapidlyUntil } from '../servers/waiting.js'

const cleanups: (() => unknown)[] = []

afterEach(async () => {
  const errors: unknown[] = []
  for (const cleanup of cleanups.splice(0).reverse()) {
    try {
      await cleanup()
    } catch (error) {
      errors.push(error)
    }
  }
  if (errors.length > 0) throw new AggregateError(errors, 'not everything could be stopped')
})

/** Creates a folder that is removed after the test. */
export function createTempFolder(): string {
  const path = mkdtempSync(join(tmpdir(), 'holdfast-faults-'))
  cleanups.push(() => rmSync(path, { recursive: true, force: true, maxRetries: 5 }))
  return path
}

/** Registers a cleanup for the end of the test. Cleanups run in reverse order. */
export const addCleanup = (cleanup: () => unknown): void => void cleanups.push(cleanup)

/** A line of a program's output. */
export type OutputLine = { readonly [name: string]: unknown }

export interface Exit {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
}

export interface StartOptions {
  readonly env?: NodeJS.ProcessEnv
  /** The machine's clock as this program sees it. */
  readonly clock?: FakeClock
}

/** A process that a test controls. */
export class Program {
  readonly pid: number
  /** The program's output so far. */
  readonly output: OutputLine[] = []
  readonly exited: Promise<Exit>
  exit: Exit | undefined
  stderr = ''
  readonly #child: ChildProcess
  #partialLine = ''
  #lastCommandId = 0

  constructor(command: string, args: readonly string[], { env, clock }: StartOptions = {}) {
    this.#child = spawn(command, args, {
      stdio: 'pipe',
      env: { ...fastStartEnv(), PATH: process.env.PATH, ...env, ...clock?.env },
    })
    this.pid = this.#child.pid ?? 0

    this.#child.stdin?.on('error', () => {}) // the program may have exited
    this.#child.stdout?.on('data', (data: Buffer) => this.#parseOutput(String(data)))
    this.#child.stderr?.on('data', (data: Buffer) => {
      this.stderr += data
    })

    this.exited = new Promise((resolve) => {
      const recordExit = (exit: Exit) => {
        this.exit = exit
        resolve(exit)
      }
      this.#child.once('error', (error) => {
        this.stderr += error.message
        recordExit({ code: null, signal: null })
      })
      // Unlike 'exit', 'close' waits for the last output in the pipe. A child of the program can keep the pipe open.
      this.#child.once('close', (code, signal) => recordExit({ code, signal }))
    })
    addCleanup(() => this.kill())
  }

  /** Sends a command and waits for the reply. */
  request(command: string, details: OutputLine = {}, timeoutMs?: number): Promise<OutputLine> {
    const id = this.send(command, details)
    return this.waitForLine(`the reply to ${command}`, (line) => line.re === id, timeoutMs)
  }

  /** Sends a command, and returns the id that the reply will have in its `re` field. */
  send(command: string, details: OutputLine = {}): number {
    const id = ++this.#lastCommandId
    this.#child.stdin?.write(`${JSON.stringify({ id, do: command, ...details })}\n`)
    return id
  }

  /** Waits for a matching line, which may have been printed already. Rejects if the program exits without one. */
  waitForLine(description: string, matches: (line: OutputLine) => boolean, timeoutMs?: number): Promise<OutputLine> {
    return pollRapidlyUntil(
      `${description} (process ${this.pid})`,
      () => {
        const found = this.output.find(matches)
        if (found === undefined && this.exit !== undefined)
          throw new Error(
            `process ${this.pid} ended (${this.exit.signal ?? this.exit.code}) before ${description}: ${this.stderr}`,
          )
        return found
      },
      timeoutMs,
    )
  }

  /** Sends SIGTERM, and waits for the exit. */
  async stop(): Promise<Exit> {
    this.#signal('SIGTERM')
    return this.exited
  }

  /** Sends SIGKILL, and waits for the exit. */
  async kill(): Promise<Exit> {
    this.#signal('SIGKILL')
    return this.exited
  }

  /** Sends SIGSTOP, and waits until it has taken effect. */
  async freeze(): Promise<void> {
    this.#signal('SIGSTOP')
    await this.waitUntilFrozen()
  }

  /** Waits until the process is stopped by a signal (state `T`), or has exited. */
  async waitUntilFrozen(): Promise<void> {
    await pollRapidlyUntil(
      `process ${this.pid} is frozen`,
      () => readThreadStates(this.pid)[0] === 'T' || this.exit !== undefined,
    )
  }

  /** Sends SIGCONT. */
  thaw(): void {
    this.#signal('SIGCONT')
  }

  #signal(signal: NodeJS.Signals): void {
    if (this.exit === undefined && this.pid > 0) this.#child.kill(signal)
  }

  #parseOutput(text: string): void {
    const lines = (this.#partialLine + text).split('\n')
    this.#partialLine = lines.pop() ?? ''
    for (const line of lines) {
      if (line.startsWith('{')) this.output.push(JSON.parse(line))
      else this.stderr += `${line}\n`
    }
  }
}

const resolveProgram = (name: string) => fileURLToPath(new URL(`./programs/${name}.mjs`, import.meta.url))
const BUILT_INDEX = fileURLToPath(new URL('../../dist/index.js', import.meta.url))

/** Starts a program of ./programs and waits until it is ready. The programs use the built package. */
export async function startProgram(
  name: string,
  args: readonly string[] = [],
  options: StartOptions = {},
): Promise<Program> {
  const program = spawnProgram(name, args, options)
  await program.waitForLine('it is ready', (line) => line.ready === true)
  return program
}

/** Starts a program of ./programs without waiting for it. */
export function spawnProgram(name: string, args: readonly string[] = [], options: StartOptions = {}): Program {
  if (!existsSync(BUILT_INDEX)) throw new Error('the library is not built: run `npm run build` first')
  return new Program(process.execPath, [resolveProgram(name), ...args], options)
}

/** Fakes the time of day for chosen programs with libfaketime. Timers and the monotonic clock are not affected. */
export class FakeClock {
  readonly env: NodeJS.ProcessEnv
  readonly #file: string
  #offsetS = 0

  constructor(folder: string) {
    this.#file = join(folder, 'clock')
    this.#writeOffset()
    this.env = {
      LD_PRELOAD: programPath('faketime'),
      FAKETIME_TIMESTAMP_FILE: this.#file,
      FAKETIME_NO_CACHE: '1',
      FAKETIME_DONT_FAKE_MONOTONIC: '1',
    }
  }

  /** Immediately sets the clock of all its programs forward, or back if `bySeconds` is negative. */
  stepClock(bySeconds: number): void {
    this.#offsetS += bySeconds
    this.#writeOffset()
  }

  /** The rename is atomic, so a program never reads a half-written file. */
  #writeOffset(): void {
    writeFileSync(`${this.#file}.new`, `${this.#offsetS < 0 ? '' : '+'}${this.#offsetS}\n`)
    renameSync(`${this.#file}.new`, this.#file)
  }
}
