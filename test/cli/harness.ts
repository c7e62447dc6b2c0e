// Runs the built command in a temporary folder, and kills the processes that a test leaves behind.

import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterEach, type TestContext } from 'vitest'
import { fastStartEnv } from '../runner/fast-start.js'
import { programPath } from '../servers/programs.js'
import { findProcessesWithEnv, type ProcessInfo } from '../servers/ps.js'
import { waitUntil } from '../servers/waiting.js'

export { isProcessAlive } from '../servers/ps.js'

export const CLI_PATH = fileURLToPath(new URL('../../dist/cli/main.js', import.meta.url))
if (!existsSync(CLI_PATH)) throw new Error('the command line is not built: run `npm run build` first')
if (existsSync('/etc/holdfast.json')) throw new Error('the tests of the default store would use /etc/holdfast.json')

export interface ProcessResult {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
  readonly stdout: string
  readonly stderr: string
}

/** A program that runs. */
export interface RunningProcess {
  readonly pid: number
  readonly stdout: () => string
  readonly stderr: () => string
  readonly exited: Promise<ProcessResult>
  write(text: string): void
  /** Ends its standard input. */
  endInput(): void
  kill(signal: NodeJS.Signals): void
}

export interface Workspace {
  /** The test's temporary folder. */
  readonly folder: string
  /** A file in it. */
  file(name: string): string
  /** The content of a file, or '' if it is missing. */
  read(name: string): string
  lines(name: string): string[]
  /** Runs `holdfast` on this test's store, to the end. */
  holdfast(...args: string[]): Promise<ProcessResult>
  /** Starts `holdfast` on this test's store. */
  start(...args: string[]): RunningProcess
  /** Starts any program here. */
  spawn(file: string, args: readonly string[], env?: NodeJS.ProcessEnv): RunningProcess
  /** Writes a shell script, and returns the command that runs it. */
  script(name: string, text: string): string[]
  /** The environment of the test's processes. */
  readonly env: NodeJS.ProcessEnv
  /** The test's processes, recognized by the folder in their environment. */
  processes(): ProcessInfo[]
}

const places: string[] = []

afterEach(async () => {
  for (const folder of places.splice(0)) await clear(folder)
})

async function clear(folder: string): Promise<void> {
  // A process can start another one between the listing and the signal.
  await waitUntil('all processes are killed', () => {
    const left = processesOf(folder)
    for (const { pid } of left) {
      try {
        process.kill(pid, 'SIGKILL')
      } catch {
        // It has just ended.
      }
    }
    return left.length === 0
  })
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 })
}

export type OnTestFinished = TestContext['onTestFinished']

/**
 * The options of a holder whose lease must expire during the test. It survives a stall of 2 s at a renewal, and its
 * watchdog has 1.4 s between SIGKILL and the expiry.
 */
export const SHORT_TTL = ['--ttl', '8s', '--grace', '200ms'] as const

/**
 * Creates a temporary folder with a SQLite store, and helpers that run programs there. A concurrent test must pass its
 * own `onTestFinished`. Otherwise the end of any other test clears the folder.
 */
export function createWorkspace(onTestFinished?: OnTestFinished): Workspace {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-cli-test-'))
  if (onTestFinished === undefined) places.push(folder)
  else onTestFinished(() => clear(folder))
  const file = (name: string) => join(folder, name)
  const read = (name: string) => (existsSync(file(name)) ? readFileSync(file(name), 'utf8') : '')
  const env: NodeJS.ProcessEnv = {
    ...fastStartEnv(),
    PATH: process.env.PATH,
    HOME: folder,
    HOLDFAST_TEST_FOLDER: folder,
    HOLDFAST_STORE: `sqlite:${file('leases.db')}`,
  }
  const run = (program: string, args: readonly string[], own: NodeJS.ProcessEnv = env) =>
    running(spawn(program, args, { cwd: folder, env: own, stdio: 'pipe' }))
  return {
    folder,
    file,
    read,
    env,
    lines: (name) => read(name).split('\n').filter(Boolean),
    holdfast: (...args) => run(process.execPath, [CLI_PATH, ...args]).exited,
    start: (...args) => run(process.execPath, [CLI_PATH, ...args]),
    spawn: run,
    script(name, text) {
      writeFileSync(file(name), text)
      return ['sh', file(name)]
    },
    processes: () => processesOf(folder),
  }
}

function running(child: ChildProcess): RunningProcess {
  let stdout = ''
  let stderr = ''
  child.stdout?.on('data', (data: Buffer) => {
    stdout += data
  })
  child.stderr?.on('data', (data: Buffer) => {
    stderr += data
  })
  child.stdin?.on('error', () => {})
  const ended = new Promise<ProcessResult>((resolve, reject) => {
    child.once('error', reject)
    // Not 'close': a process that stays behind may keep the streams open. Node reads them before the immediate.
    child.once('exit', (code, signal) =>
      setTimeout(() => setImmediate(() => resolve({ code, signal, stdout, stderr })), 50),
    )
  })
  ended.catch(() => {})
  return {
    pid: child.pid ?? 0,
    stdout: () => stdout,
    stderr: () => stderr,
    exited: ended,
    write: (text) => void child.stdin?.write(text),
    endInput: () => void child.stdin?.end(),
    kill: (signal) => void child.kill(signal),
  }
}

/** A watchdog reports the end of its command before it exits, so it can briefly outlive `holdfast`. */
export const waitForNoProcess = (at: Workspace) => waitUntil('no process is left', () => at.processes().length === 0)

/** Adds to the options of `fastStartEnv`. */
export function addNodeOption(at: Workspace, option: string): void {
  at.env.NODE_OPTIONS = `${at.env.NODE_OPTIONS ?? ''} ${option}`
}

/** Makes each Node process that `at` starts from now on run `code` first. */
export function preload(at: Workspace, code: string): void {
  writeFileSync(at.file('preload.cjs'), code)
  addNodeOption(at, `--require "${at.file('preload.cjs')}"`)
}

/** Starts a `run` that holds the key until `releaseHolders`. */
export async function startHolder(at: Workspace, key: string, ...options: string[]): Promise<RunningProcess> {
  const before = at.lines('started').length
  const script = 'echo x >> started; while [ ! -e go ]; do sleep 0.05; done'
  const run = at.start('run', key, ...options, '--', 'sh', '-c', script)
  await waitUntil('the command runs', () => at.lines('started').length > before)
  return run
}

export const releaseHolders = (at: Workspace): void => writeFileSync(at.file('go'), '')

export async function waitForWaiter(at: Workspace, key: string, holder: string): Promise<void> {
  const watch = at.start('watch', key, '--json')
  await waitUntil(`${holder} is waiting`, () => {
    const record: { waiters: { holder: string }[] } | null = JSON.parse(watch.stdout().split('\n').at(-2) ?? 'null')
    return record?.waiters.some((waiter) => waiter.holder === holder)
  })
  watch.kill('SIGKILL')
  await watch.exited
}

/** Starts a line of shell on a real terminal, whose output is `stdout`. */
export const startShellOnTerminal = (at: Workspace, line: string, env?: NodeJS.ProcessEnv): RunningProcess =>
  at.spawn(programPath('script'), ['-qfec', line, '/dev/null'], env)

/** Starts `holdfast` on a real terminal. `args` is a line of shell. */
export const startOnTerminal = (at: Workspace, args: string, env?: NodeJS.ProcessEnv): RunningProcess =>
  startShellOnTerminal(at, `"${process.execPath}" "${CLI_PATH}" ${args}`, env)

const processesOf = (folder: string): ProcessInfo[] => findProcessesWithEnv(`HOLDFAST_TEST_FOLDER=${folder}`)

/**
 * A command that keeps appending its token to the file `beats`. `stubborn` ignores SIGTERM. `busy` never sleeps, so it
 * writes whenever it is scheduled.
 */
export function heartbeatCommand({ stubborn = false, busy = false } = {}): string[] {
  const trap = stubborn ? "trap '' TERM; " : ''
  return ['sh', '-c', `${trap}while :; do echo "$HOLDFAST_TOKEN" >> beats; ${busy ? '' : 'sleep 0.05; '}done`]
}

/** Returns the distinct tokens. Throws if a token follows a higher one, which means two holders at once. */
export function parseOrderedTokens(lines: readonly string[]): number[] {
  const tokens: number[] = []
  for (const line of lines) {
    const token = Number(line)
    const last = tokens.at(-1) ?? 0
    if (!Number.isSafeInteger(token) || token < last)
      throw new Error(`two held at once: token ${line} came after ${last}`)
    if (token !== last) tokens.push(token)
  }
  return tokens
}
