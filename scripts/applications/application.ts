// Installs one application from examples/, and manages its database and its processes for the checks in this folder.
import assert from 'node:assert/strict'
import { type ChildProcessWithoutNullStreams, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, readFileSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { ROOT } from '../../test/runner/projects.js'
import { freePort } from '../../test/servers/ports.js'
import type { PostgresServer } from '../../test/servers/postgres.js'
import { waitUntil } from '../../test/servers/waiting.js'

/** Generous, because other steps of the test run share the machine. */
const TIMEOUT_MS = 120_000

/**
 * The lines that a healthy process may print to stderr. On a busy machine, a job that runs every two seconds is right
 * to skip a run. Node adds a hint to the first warning.
 */
const EXPECTED_LINES = /^(.*\[HOLDFAST_RUN_SKIPPED\]|\(Use `node --trace-warnings).*\n/gm

export const eventually = <T>(what: string, condition: () => Promise<T> | T): Promise<NonNullable<T>> =>
  waitUntil(what, condition, TIMEOUT_MS)

/** Returns the output of npm. Rejects with all output if it fails. */
export async function npm(cwd: string, args: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<string> {
  return (await promisify(execFile)('npm', args, { cwd, env: { ...process.env, ...env } })).stdout
}

interface InstallOptions {
  readonly workFolder: string
  readonly tarball: string
  readonly postgres: PostgresServer
}

export class Application {
  readonly processes: Process[] = []
  readonly pool: pg.Pool
  readonly #folder: string
  readonly #env: NodeJS.ProcessEnv

  static async install(name: string, { workFolder, tarball, postgres }: InstallOptions): Promise<Application> {
    const folder = join(workFolder, name)
    const filter = (path: string) => !['node_modules', 'dist'].includes(basename(path))
    cpSync(join(ROOT, 'examples', name), folder, { recursive: true, filter })

    // The other packages come from the application's lock file.
    await npm(folder, ['install', '--prefer-offline', '--no-audit', '--no-fund', `holdfast@file:${tarball}`])
    await npm(folder, ['run', '--if-present', 'build'])

    await postgres.sql(`create database ${name}`)
    return new Application(folder, `postgres://postgres@127.0.0.1:${postgres.port}/${name}`)
  }

  private constructor(folder: string, url: string) {
    this.#folder = folder
    this.#env = { DATABASE_URL: url }
    this.pool = new pg.Pool({ connectionString: url })
  }

  read(file: string): string {
    return readFileSync(join(this.#folder, file), 'utf8')
  }

  write(file: string, text: string): void {
    writeFileSync(join(this.#folder, file), text)
  }

  async test(): Promise<void> {
    await npm(this.#folder, ['test', '--', `--cacheDirectory=${join(this.#folder, 'cache')}`], this.#env)
  }

  /** Starts a process with the command that `npm start` runs after its build. */
  async start(env: NodeJS.ProcessEnv = {}): Promise<Process> {
    const { scripts } = JSON.parse(this.read('package.json'))
    const main = scripts.start.replace(`${scripts.build} && `, '').replace('node ', '')
    const started = new Process(join(this.#folder, main), await freePort(), this.#folder, { ...this.#env, ...env })
    this.processes.push(started)
    await started.waitUntilListening()
    return started
  }

  startTwo(env: NodeJS.ProcessEnv = {}): Promise<[Process, Process]> {
    return Promise.all([this.start(env), this.start(env)])
  }

  /** Returns the number of rows that the query selects. */
  async count(query: string): Promise<number> {
    return (await this.pool.query(query)).rows.length
  }

  async close(): Promise<void> {
    await Promise.all(this.processes.map((started) => started.kill()))
    await this.pool.end()
  }
}

export class Process {
  output = ''
  #stderr = ''
  #hasEnded = false
  readonly #port: number
  readonly #child: ChildProcessWithoutNullStreams
  readonly #exit: Promise<unknown>

  constructor(main: string, port: number, cwd: string, env: NodeJS.ProcessEnv) {
    this.#port = port
    this.#child = spawn(process.execPath, [main], { cwd, env: { ...env, HOST: '127.0.0.1', PORT: String(port) } })
    for (const stream of [this.#child.stdout, this.#child.stderr]) stream.on('data', (text) => (this.output += text))
    this.#child.stderr.on('data', (text) => (this.#stderr += text))
    this.#exit = once(this.#child, 'close').then(() => (this.#hasEnded = true))
  }

  async waitUntilListening(): Promise<void> {
    const responds = () => fetch(this.url, { method: 'HEAD' }).catch(() => false)
    await eventually('the server listens', () => this.#hasEnded || responds())
    assert.ok(!this.#hasEnded, 'the process ended instead of listening')
  }

  get url(): string {
    return `http://127.0.0.1:${this.#port}`
  }

  /** `line` is a method and a path: "GET /prices". */
  async request(line: string, body?: object, headers: Record<string, string> = {}) {
    const [method = '', path] = line.split(' ')
    const response = await fetch(`${this.url}${path}`, {
      method,
      headers: { ...headers, ...(body && { 'content-type': 'application/json' }) },
      ...(body && { body: JSON.stringify(body) }),
    })
    return { status: response.status, body: (await response.json()) as Record<string, unknown> }
  }

  /** Sends SIGTERM, and returns the exit code once the process has exited. */
  async terminate(): Promise<number | null> {
    this.#child.kill('SIGTERM')
    await eventually('the process ends', () => this.#hasEnded)
    return this.#child.exitCode
  }

  /** Terminates the process, and checks that it printed no unexpected error or warning. */
  async stop(): Promise<void> {
    await this.terminate()
    assert.equal(this.#stderr.replaceAll(EXPECTED_LINES, ''), '')
  }

  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    await this.#exit
  }
}
