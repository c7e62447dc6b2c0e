// Starts, kills and freezes processes of `programs/worker.mjs`, and checks their writes. While a worker holds a key, it
// inserts consecutively numbered rows into the `writes` table, and prints an event for each result.
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import type { Readable } from 'node:stream'
import type pg from 'pg'
import { expect } from 'vitest'
import { fastStartEnv } from '../runner/fast-start.js'
import { waitUntil } from '../servers/waiting.js'

/** A line of JSON that a worker has printed. Which fields it has depends on its `type`. */
export interface WorkerEvent {
  readonly worker: ChildProcess
  readonly type: string
  readonly key: string
  readonly token: number
  /** The sequence number of a write. */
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
    await this.waitForEvent('ready', (event) => event.worker === worker)
    return worker
  }

  async stopWorker(worker: ChildProcess, signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    expect(worker.exitCode).toBeNull()
    worker.kill(signal)
    // The `close` event has the exit code and the signal. A worker handles SIGTERM by shutting down gracefully.
    expect(await once(worker, 'close')).toEqual(signal === 'SIGTERM' ? [0, null] : [null, signal])
    this.workers.splice(this.workers.indexOf(worker), 1)
  }

  /** Waits for a matching event. Events from before this call do not count. */
  waitForEvent(type: string, matches: (event: WorkerEvent) => boolean = () => true): Promise<WorkerEvent> {
    const firstIndex = this.events.length
    const find = () => this.events.slice(firstIndex).find((event) => event.type === type && matches(event))
    return waitUntil(`${this.#settings.name}: a "${type}" event that matches ${matches}`, find, WAIT_TIMEOUT_MS)
  }

  /** Waits until a later holder of the same key has written. */
  waitForTakeover({ key, token }: WorkerEvent): Promise<WorkerEvent> {
    return this.waitForEvent('written', (event) => event.key === key && event.token > token)
  }

  /**
   * Freezes a holder at an arbitrary point, and resumes it once a later holder has started. This cannot wait for a
   * write of the later holder, because the frozen process may block that write.
   */
  async freezeHolder(): Promise<void> {
    const { worker, key, token } = await this.waitForEvent('written')
    worker.kill('SIGSTOP')

    const isLaterStart = (event: WorkerEvent) => event.type === 'started' && event.key === key && event.token > token
    await waitUntil(`${this.#settings.name}: a later holder`, () => this.events.findLast(isLaterStart), WAIT_TIMEOUT_MS)
    worker.kill('SIGCONT')
  }

  /**
   * Forces a stale write: freezes a holder just before a write, and resumes it after a takeover. Then waits until that
   * write has the expected result.
   */
  async freezeWriter(expectedResult: 'refused' | 'written'): Promise<void> {
    let frozen: WorkerEvent
    // A worker that has lost its lease in the meantime does not freeze, and prints `freezing` without a key.
    do {
      const { worker } = await this.waitForEvent('written')
      worker.send('freeze')
      frozen = await this.waitForEvent('freezing')
    } while (frozen.key === undefined)

    await this.waitForTakeover(frozen)

    // The signal is repeated, because the worker stops itself only after it has printed its event.
    const resumeTimer = setInterval(() => frozen.worker.kill('SIGCONT'), 50).unref()
    await this.waitForEvent(
      expectedResult,
      ({ key, token, n }) => key === frozen.key && token === frozen.token && n === frozen.n,
    )
    clearInterval(resumeTimer)
  }

  /** Stops all workers, and compares the table with their output. Returns the kinds of violations that it finds. */
  async stopAndFindViolations(): Promise<string[]> {
    await Promise.all(this.workers.map((worker) => this.stopWorker(worker, 'SIGTERM')))
    const { rows } = await this.#pool.query<Pick<WorkerEvent, 'key' | 'token' | 'n'> & { process: number }>(
      "select name as key, token, process, n from writes where split_part(name, '#', 1) = $1 order by id",
      [this.#settings.name],
    )
    expect(rows.length).toBeGreaterThan(0)

    // For each key, tokens must not fall, a token must belong to one process, and `n` must rise by exactly 1.
    const violations = new Set<string>()
    const lastRowByKey = new Map<string, (typeof rows)[number]>()
    for (const row of rows) {
      const previous = lastRowByKey.get(row.key) ?? { ...row, n: row.n - 1 }
      if (row.token < previous.token) violations.add('a token after a higher one')
      if (row.token === previous.token && row.process !== previous.process) violations.add('one token in two processes')
      if (row.n <= previous.n) violations.add('a number twice')
      if (row.n > previous.n + 1) violations.add('a gap')
      lastRowByKey.set(row.key, row)
    }

    // The table must agree with the results that the workers received.
    const storedWrites = new Set(rows.map(({ key, token, n }) => `${key} ${token} ${n}`))
    for (const { type, key, token, n } of this.events) {
      if (type === 'written' && !storedWrites.has(`${key} ${token} ${n}`))
        violations.add('a confirmed write is missing')
      if (type === 'refused' && storedWrites.has(`${key} ${token} ${n}`)) violations.add('a refused write is stored')
    }
    return [...violations]
  }
}
