// Injects faults into real processes and servers. A test starts programs that take commands on stdin, kills or freezes
// them, and reads their output. They are stopped by pid after each test, even a failed one.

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
  #rest = ''
  #asked = 0

  constructor(command: string, args: readonly string[], { env, clock }: StartOptions = {}) {
    this.#child = spawn(command, args, {
      stdio: 'pipe',
      env: { ...fastStartEnv(), PATH: process.env.PATH, ...env, ...clock?.env },
    })
    this.pid = this.#child.pid ?? 0
    this.#child.stdin?.on('error', () => {}) // the program may have exited
    this.#child.stdout?.on('data', (data: Buffer) => this.#hear(String(data)))
    this.#child.stderr?.on('data', (data: Buffer) => {
      this.stderr += data
    })
    this.exited = new Promise((resolve) => {
      const end = (exit: Exit) => {
        this.exit = exit
        resolve(exit)
      }
      this.#child.once('error', (error) => {
        this.stderr += error.message
        end({ code: null, signal: null })
      })
      // The last output may still be in the pipe. A child of the program can keep the pipe open.
      this.#child.once('close', (code, signal) => end({ code, signal }))
    })
    addCleanup(() => this.kill())
  }

  /** Sends a command and waits for the reply. */
  request(command: string, details: OutputLine = {}, timeoutMs?: number): Promise<OutputLine> {
    const id = this.send(command, details)
    return this.waitForLine(`the answer to ${command}`, (line) => line.re === id, timeoutMs)
  }

  /** Sends a command, and returns the id that the reply will have. */
  send(command: string, details: OutputLine = {}): number {
    const id = ++this.#asked
    this.#child.stdin?.write(`${JSON.stringify({ id, do: command, ...details })}\n`)
    return id
  }

  /** Waits for a line. */
  waitForLine(what: string, is: (line: OutputLine) => boolean, timeoutMs?: number): Promise<OutputLine> {
    return pollRapidlyUntil(
      `${what} (process ${this.pid})`,
      () => {
        const found = this.output.find(is)
        if (found === undefined && this.exit !== undefined)
          throw new Error(
            `process ${this.pid} ended (${this.exit.signal ?? this.exit.code}) before ${what}: ${this.stderr}`,
          )
        return found
      },
      timeoutMs,
    )
  }

  /** SIGTERM, and waits for the end. */
  async stop(): Promise<Exit> {
    this.#signal('SIGTERM')
    return this.exited
  }

  /** SIGKILL, and waits for the end. */
  async kill(): Promise<Exit> {
    this.#signal('SIGKILL')
    return this.exited
  }

  /** Sends SIGSTOP. */
  async freeze(): Promise<void> {
    this.#signal('SIGSTOP')
    await this.waitUntilFrozen()
  }

  /** Waits until the process has stopped. */
  async waitUntilFrozen(): Promise<void> {
    await pollRapidlyUntil(
      `process ${this.pid} is frozen`,
      () => readThreadStates(this.pid)[0] === 'T' || this.exit !== undefined,
    )
  }

  /** SIGCONT. */
  thaw(): void {
    this.#signal('SIGCONT')
  }

  #signal(signal: NodeJS.Signals): void {
    if (this.exit === undefined && this.pid > 0) this.#child.kill(signal)
  }

  #hear(text: string): void {
    const lines = (this.#rest + text).split('\n')
    this.#rest = lines.pop() ?? ''
    for (const line of lines) {
      if (line.startsWith('{')) this.output.push(JSON.parse(line))
      else this.stderr += `${line}\n`
    }
  }
}

const program = (name: string) => fileURLToPath(new URL(`./programs/${name}.mjs`, import.meta.url))
const built = fileURLToPath(new URL('../../dist/index.js', import.meta.url))

/** Starts a program of ./programs and waits until it is ready. The programs use the built package. */
export async function startProgram(
  name: string,
  args: readonly string[] = [],
  options: StartOptions = {},
): Promise<Program> {
  const started = spawnProgram(name, args, options)
  await started.waitForLine('it is ready', (line) => line.ready === true)
  return started
}

/** Starts one of the programs beside this file. */
export function spawnProgram(name: string, args: readonly string[] = [], options: StartOptions = {}): Program {
  if (!existsSync(built)) throw new Error('the library is not built: run `npm run build` first')
  return new Program(process.execPath, [program(name), ...args], options)
}

/** The time of day as chosen programs see it, by libfaketime; timers and the monotonic clock stay true. */
export class FakeClock {
  readonly env: NodeJS.ProcessEnv
  readonly #file: string
  #offsetS = 0

  constructor(home: string) {
    this.#file = join(home, 'clock')
    this.#write()
    this.env = {
      LD_PRELOAD: programPath('faketime'),
      FAKETIME_TIMESTAMP_FILE: this.#file,
      FAKETIME_NO_CACHE: '1',
      FAKETIME_DONT_FAKE_MONOTONIC: '1',
    }
  }

  /** Sets the clock forward, or back when negative, for all programs that run with it, at once. */
  stepClock(bySeconds: number): void {
    this.#offsetS += bySeconds
    this.#write()
  }

  #write(): void {
    writeFileSync(`${this.#file}.new`, `${this.#offsetS < 0 ? '' : '+'}${this.#offsetS}\n`)
    renameSync(`${this.#file}.new`, this.#file)
  }
}
