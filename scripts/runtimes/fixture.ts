// Gives one check an empty folder and empty databases, and kills the processes that it leaves behind.
import assert from 'node:assert/strict'
import { type ChildProcess, spawn } from 'node:child_process'
import { mkdtempSync } from 'node:fs'
import { dirname, join } from 'node:path'
import pg from 'pg'
import type { PostgresServer } from '../../test/servers/postgres.js'
import { type RedisServer, redisCli } from '../../test/servers/redis.js'
import { eventually } from '../applications/application.js'

export interface Check {
  readonly title: string
  /** Can return a note, which is printed after the title. */
  run(fixture: Fixture): Promise<string> | Promise<void>
}

/** Turns off the update checks and crash reports of Bun and Deno. */
const NO_TELEMETRY = { DO_NOT_TRACK: '1', BUN_ENABLE_CRASH_REPORTING: '0', DENO_NO_UPDATE_CHECK: '1' }

export class Fixture {
  static #databaseCount = 0

  readonly programs: Program[] = []
  readonly project: string
  readonly folder: string
  readonly urls: { readonly DATABASE_URL: string; readonly REDIS_URL: string }
  readonly pool: pg.Pool

  static async create(project: string, postgres: PostgresServer, redis: RedisServer): Promise<Fixture> {
    const database = `check_${Fixture.#databaseCount++}`
    await postgres.sql(`create database ${database}`)
    await redisCli(redis.port, 'flushall')
    const DATABASE_URL = `postgres://postgres@127.0.0.1:${postgres.port}/${database}`
    return new Fixture(project, { DATABASE_URL, REDIS_URL: `redis://127.0.0.1:${redis.port}` })
  }

  private constructor(project: string, urls: Fixture['urls']) {
    this.project = project
    this.folder = mkdtempSync(join(project, 'check-'))
    this.urls = urls
    this.pool = new pg.Pool({ connectionString: urls.DATABASE_URL })
  }

  /** Starts an executable of the project's packages. It inherits no variable that could name a developer's database. */
  start(executable: string, args: readonly string[], variables: NodeJS.ProcessEnv = {}): Program {
    const PATH = `${dirname(process.execPath)}:${process.env.PATH}`
    const env = { PATH, HOME: this.folder, NO_COLOR: '1', ...NO_TELEMETRY, ...this.urls, ...variables }
    const file = join(this.project, 'node_modules/.bin', executable)
    const program = new Program(spawn(file, args, { cwd: this.folder, env, stdio: ['ignore', 'pipe', 'pipe'] }))
    this.programs.push(program)
    return program
  }

  async close(): Promise<void> {
    await Promise.all([...this.programs.map((program) => program.destroy()), this.pool.end()])
  }
}

export class Program {
  output = ''
  hasEnded = false
  readonly #child: ChildProcess

  constructor(child: ChildProcess) {
    this.#child = child
    for (const stream of [child.stdout, child.stderr]) stream?.on('data', (text) => (this.output += text))
    child.on('error', (error) => (this.output += error.message))
    child.on('close', () => (this.hasEnded = true))
  }

  kill(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  async destroy(): Promise<void> {
    this.kill('SIGKILL')
    // A child of the program could keep these pipes open.
    for (const stream of [this.#child.stdout, this.#child.stderr]) stream?.destroy()
    await this.waitForExit()
  }

  async waitForOutput(pattern: RegExp): Promise<void> {
    await eventually(`the program prints ${pattern}`, () => this.hasEnded || pattern.test(this.output))
    assert.match(this.output, pattern)
  }

  async waitForExit(): Promise<number | null> {
    await eventually('the program ends', () => this.hasEnded)
    return this.#child.exitCode
  }

  /** Returns the program's output. */
  async waitForSuccess(): Promise<string> {
    assert.equal(await this.waitForExit(), 0, 'the program failed')
    return this.output.trim()
  }
}
