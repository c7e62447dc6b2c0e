// Starts and disturbs processes of `programs/worker.mjs`, and accounts for their writes.
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import type { Readable } from 'node:stream'
import type pg from 'pg'
import { expect } from 'vitest'
import { fastStartEnv } from '../runner/fast-start.js'
import { waitUntil } from '../servers/waiting.js'

/** A line that a worker has printed. The fields after `type` depend on it. */
export interface WorkerEvent {
  readonly worker: ChildProcess
  readonly type: string
  readonly key: string
  readonly token: number
  readonly n: number
  readonly scheduledFor: string
  readonly reason?: string
  readonly held?: boolean
}

export const WAIT_TIMEOUT_MS = 120_000

export class Fleet {
  readonly workers: ChildProcess[] = []
  readonly events: WorkerEvent[] = []
  readonly #pool: pg.Pool
  readonly #settings: { readonly name: string }

  constructor(pool: pg.Pool, settings: { readonly name: string }) {
    this.#pool = pool
    this.#settings = settings
  }

  async startWorker(settings: object = {}): Promise<ChildProcess> {
    const argument = JSON.stringify({ ...this.#settings, ...settings })
    const worker = fork(new URL('programs/worker.mjs', import.meta.url), [argument], {
      env: { ...process.env, ...fastStartEnv() },
      execArgv: [],
      stdio: ['ignore', 'pipe', 'inherit', 'ipc'],
    })
    this.workers.push(worker)
    createInterface(worker.stdout as Readable).on('line', (text) => this.events.push({ ...JSON.parse(text), worker }))
    await this.waitForEvent('ready', (line) => line.worker === worker)
    return worker
  }

  async stopWorker(worker: ChildProcess, signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    expect(worker.exitCode).toBeNull()
    worker.kill(signal)
    expect(await once(worker, 'close')).toEqual(signal === 'SIGTERM' ? [0, null] : [null, signal])
    this.workers.splice(this.workers.indexOf(worker), 1)
  }

  /** Waits for a line that is printed from now on. */
  waitForEvent(type: string, matches: (line: WorkerEvent) => boolean = () => true): Promise<WorkerEvent> {
    const from = this.events.length
    const find = () => this.events.slice(from).find((line) => line.type === type && matches(line))
    return waitUntil(`${this.#settings.name}: a line "${type}" with ${matches}`, find, WAIT_TIMEOUT_MS)
  }

  /** Waits until a later holder of the same key has written. */
  waitForTakeover({ key, token }: WorkerEvent): Promise<WorkerEvent> {
    return this.waitForEvent('written', (line) => line.key === key && line.token > token)
  }

  /** Freezes a holder at any moment. Thaws it once a later holder has started, whose writes it may still block. */
  async freezeHolder(): Promise<void> {
    const { worker, key, token } = await this.waitForEvent('written')
    worker.kill('SIGSTOP')
    const isLater = (line: WorkerEvent) => line.type === 'started' && line.key === key && line.token > token
    await waitUntil(`${this.#settings.name}: a later holder`, () => this.events.findLast(isLater), WAIT_TIMEOUT_MS)
    worker.kill('SIGCONT')
  }

  /** Freezes a holder just before a write. Thaws it after a takeover, and waits for that write to have the result. */
  async freezeWriter(result: 'refused' | 'written'): Promise<void> {
    let frozen: WorkerEvent
    do {
      const { worker } = await this.waitForEvent('written')
      worker.send('freeze')
      frozen = await this.waitForEvent('freezing')
    } while (frozen.key === undefined)
    await this.waitForTakeover(frozen)
    // Repeated, because the worker stops itself only after it has printed its line.
    const thawing = setInterval(() => frozen.worker.kill('SIGCONT'), 50).unref()
    await this.waitForEvent(
      result,
      ({ key, token, n }) => key === frozen.key && token === frozen.token && n === frozen.n,
    )
    clearInterval(thawing)
  }

  /** Stops all workers, and compares the table with their output. Returns the kinds of faults that it finds. */
  async stopAndFindViolations(): Promise<string[]> {
    await Promise.all(this.workers.map((worker) => this.stopWorker(worker, 'SIGTERM')))
    const { rows } = await this.#pool.query<Pick<WorkerEvent, 'key' | 'token' | 'n'> & { process: number }>(
      "select name as key, token, process, n from writes where split_part(name, '#', 1) = $1 order by id",
      [this.#settings.name],
    )
    expect(rows.length).toBeGreaterThan(0)
    const faults = new Set<string>()
    const lastRows = new Map<string, (typeof rows)[number]>()
    for (const row of rows) {
      const last = lastRows.get(row.key) ?? { ...row, n: row.n - 1 }
      if (row.token < last.token) faults.add('a token after a higher one')
      if (row.token === last.token && row.process !== last.process) faults.add('one token in two processes')
      if (row.n <= last.n) faults.add('a number twice')
      if (row.n > last.n + 1) faults.add('a gap')
      lastRows.set(row.key, row)
    }
    const stored = new Set(rows.map(({ key, token, n }) => `${key} ${token} ${n}`))
    for (const { type, key, token, n } of this.events) {
      if (type === 'written' && !stored.has(`${key} ${token} ${n}`)) faults.add('a confirmed write is missing')
      if (type === 'refused' && stored.has(`${key} ${token} ${n}`)) faults.add('a refused write is stored')
    }
    return [...faults]
  }
}
