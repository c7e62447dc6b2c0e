// Runs the built CLI in a temporary folder, and kills the processes that a test leaves behind.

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
if (existsSync('/etc/holdfast.json')) throw new Error('the tests of a missing store would use /etc/holdfast.json')

export interface ProcessResult {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
  readonly stdout: string
  readonly stderr: string
}

export interface RunningProcess {
  readonly pid: number
  readonly stdout: () => string
  readonly stderr: () => string
  readonly exited: Promise<ProcessResult>
  write(text: string): void
  /** Closes its standard input. */
  endInput(): void
  kill(signal: NodeJS.Signals): void
}

export interface Workspace {
  /** The test's temporary folder. */
  readonly folder: string
  /** The path of a file in that folder. */
  file(name: string): string
  /** The content of a file, or '' if it is missing. */
  read(name: string): string
  lines(name: string): string[]
  /** Runs `holdfast` on this test's store, and waits for it to exit. */
  holdfast(...args: string[]): Promise<ProcessResult>
  /** Starts `holdfast` on this test's store. */
  start(...args: string[]): RunningProcess
  /** Starts any program in the test's folder. */
  spawn(file: string, args: readonly string[], env?: NodeJS.ProcessEnv): RunningProcess
  /** Writes a shell script, and returns the command that runs it. */
  script(name: string, text: string): string[]
  /** The environment of the test's processes. */
  readonly env: NodeJS.ProcessEnv
  /** The test's processes, recognized by the folder in their environment. */
  processes(): ProcessInfo[]
}

const foldersToCleanUp: string[] = []

afterEach(async () => {
  for (const folder of foldersToCleanUp.splice(0)) await cleanUp(folder)
})

/** Kills the workspace's processes, and deletes its folder. */
async function cleanUp(folder: string): Promise<void> {
  // A process can start another one between the listing and the signal.
  await waitUntil('all processes are killed', () => {
    const remaining = findWorkspaceProcesses(folder)
    for (const { pid } of remaining) {
      try {
        process.kill(pid, 'SIGKILL')
      } catch {
        // It has just exited.
      }
    }
    return remaining.length === 0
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
 * own `onTestFinished`. Otherwise the end of any other test deletes the folder.
 */
export function createWorkspace(onTestFinished?: OnTestFinished): Workspace {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-cli-test-'))
  if (onTestFinished === undefined) foldersToCleanUp.push(folder)
  else onTestFinished(() => cleanUp(folder))

  const file = (name: string) => join(folder, name)
  const read = (name: string) => (existsSync(file(name)) ? readFileSync(file(name), 'utf8') : '')
  const env: NodeJS.ProcessEnv = {
    ...fastStartEnv(),
    PATH: process.env.PATH,
    HOME: folder,
    HOLDFAST_TEST_FOLDER: folder,
    HOLDFAST_STORE: `sqlite:${file('leases.db')}`,
  }

  const spawnInFolder = (program: string, args: readonly string[], childEnv: NodeJS.ProcessEnv = env) =>
    observeProcess(spawn(program, args, { cwd: folder, env: childEnv, stdio: 'pipe' }))

  return {
    folder,
    file,
    read,
    env,
    lines: (name) => read(name).split('\n').filter(Boolean),
    holdfast: (...args) => spawnInFolder(process.execPath, [CLI_PATH, ...args]).exited,
    start: (...args) => spawnInFolder(process.execPath, [CLI_PATH, ...args]),
    spawn: spawnInFolder,
    script(name, text) {
      writeFileSync(file(name), text)
      return ['sh', file(name)]
    },
    processes: () => findWorkspaceProcesses(folder),
  }
}

function observeProcess(child: ChildProcess): RunningProcess {
  let stdout = ''
  let stderr = ''
  child.stdout?.on('data', (data: Buffer) => {
    stdout += data
  })
  child.stderr?.on('data', (data: Buffer) => {
    stderr += data
  })
  child.stdin?.on('error', () => {})

  const exited = new Promise<ProcessResult>((resolve, reject) => {
    child.once('error', reject)
    // 'close' may never fire, because a process that stays behind can keep the streams open. Node reads the remaining
    // output before it runs the `setImmediate` callback.
    child.once('exit', (code, signal) =>
      setTimeout(() => setImmediate(() => resolve({ code, signal, stdout, stderr })), 50),
    )
  })
  exited.catch(() => {})

  return {
    pid: child.pid ?? 0,
    stdout: () => stdout,
    stderr: () => stderr,
    exited,
    write: (text) => void child.stdin?.write(text),
    endInput: () => void child.stdin?.end(),
    kill: (signal) => void child.kill(signal),
  }
}

/** A watchdog reports the end of its command before it exits, so it can briefly outlive `holdfast`. */
export const waitForNoProcess = (workspace: Workspace) =>
  waitUntil('no process is left', () => workspace.processes().length === 0)

/** Adds to the options of `fastStartEnv`. */
export function addNodeOption(workspace: Workspace, option: string): void {
  workspace.env.NODE_OPTIONS = `${workspace.env.NODE_OPTIONS ?? ''} ${option}`
}

/** Makes each Node process that the workspace starts from now on run `code` first. */
export function preload(workspace: Workspace, code: string): void {
  writeFileSync(workspace.file('preload.cjs'), code)
  addNodeOption(workspace, `--require "${workspace.file('preload.cjs')}"`)
}

/** Starts a `run` that holds the key until `releaseHolders`. */
export async function startHolder(workspace: Workspace, key: string, ...options: string[]): Promise<RunningProcess> {
  const startedBefore = workspace.lines('started').length
  const script = 'echo x >> started; while [ ! -e go ]; do sleep 0.05; done'
  const run = workspace.start('run', key, ...options, '--', 'sh', '-c', script)
  await waitUntil('the command runs', () => workspace.lines('started').length > startedBefore)
  return run
}

export const releaseHolders = (workspace: Workspace): void => writeFileSync(workspace.file('go'), '')

/** Waits until `holder` is in the queue of `key`, as `holdfast watch` reports it. */
export async function waitForWaiter(workspace: Workspace, key: string, holder: string): Promise<void> {
  const watch = workspace.start('watch', key, '--json')
  await waitUntil(`${holder} is waiting`, () => {
    // The last complete line is the newest record.
    const record: { waiters: { holder: string }[] } | null = JSON.parse(watch.stdout().split('\n').at(-2) ?? 'null')
    return record?.waiters.some((waiter) => waiter.holder === holder)
  })
  watch.kill('SIGKILL')
  await watch.exited
}

/** Starts a line of shell on a real terminal, whose output is `stdout`. */
export const startShellOnTerminal = (workspace: Workspace, line: string, env?: NodeJS.ProcessEnv): RunningProcess =>
  workspace.spawn(programPath('script'), ['-qfec', line, '/dev/null'], env)

/** Starts `holdfast` on a real terminal. `args` is a line of shell. */
export const startOnTerminal = (workspace: Workspace, args: string, env?: NodeJS.ProcessEnv): RunningProcess =>
  startShellOnTerminal(workspace, `"${process.execPath}" "${CLI_PATH}" ${args}`, env)

const findWorkspaceProcesses = (folder: string): ProcessInfo[] => findProcessesWithEnv(`HOLDFAST_TEST_FOLDER=${folder}`)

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
