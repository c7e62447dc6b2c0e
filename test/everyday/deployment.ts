// Runs the application on real servers while a test stages an event, then asks three questions of every feature: is it
// safe, does the work go on, and does it say so?
import { readdirSync } from 'node:fs'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import type { ServerProxy } from '../servers/address.js'
import { waitUntil } from '../servers/waiting.js'
import { type EventName, type Feature, type LogLine, nowMs, type Scenario, type StoreKind } from './feature.js'
import { AppProcess, type ProcessSettings, WAIT_TIMEOUT_MS } from './process.js'
import { type Server, type Servers, startServers } from './servers.js'

/** The TTL in events that wait for leases to expire, and in which a lost lease is an expected warning. */
const SHORT_TTL_MS = 4_000
/** The default TTL, for events in which no lease has to expire. */
const LONG_TTL_MS = 30_000

/** In these events a lost lease fails the test. Those with 6 seconds also wait for a TTL to pass. */
const LONGER_TTLS_MS: Partial<Record<EventName, number>> = {
  'busy-database': 6_000,
  'crash-loop': 6_000,
  'full-server': 6_000,
  'silent-member': 6_000,
  'changed-options': LONG_TTL_MS,
  'two-tenants': LONG_TTL_MS,
  'rolling-deploy': LONG_TTL_MS,
  'short-lived-processes': LONG_TTL_MS,
  'tenfold-keys': LONG_TTL_MS,
  'wrong-clock': LONG_TTL_MS,
}

/** The warnings that a delay alone can cause. They are right in any event once the machine has stalled a process. */
const DELAY_WARNINGS = [
  'HOLDFAST_CACHE_DOWN',
  'HOLDFAST_FENCE_BLOCKED',
  'HOLDFAST_FOLLOW_FAILING',
  'HOLDFAST_INVALIDATION_DELAYED',
  'HOLDFAST_LEASE_LOST',
  'HOLDFAST_LOAD_FAILED',
  'HOLDFAST_MOVE_BLOCKED',
  'HOLDFAST_RUN_INTERRUPTED',
  'HOLDFAST_STORE_FAILING',
]

const RECOVERED = 'HOLDFAST_STORE_RECOVERED'

/** A delay also makes a task's call to the store time out. Any other failure of work stays unexpected. */
const TASK_TIMED_OUT =
  /^\S+ \[HOLDFAST_WORK_FAILED\] .*( failed|could not coordinate "[^"]+"): the store did not respond /

/** With `reconnectOnError`, ioredis adds a listener to its socket for each rejected command, and Node warns about that. */
const IOREDIS_RECONNECTS = /^\S+ MaxListenersExceededWarning: .* close listeners added to \[Socket\]/

/** Holdfast prints a warning again after a minute without repeats. The first one can reach a busy test late. */
const NO_REPEAT_MS = 50_000

/** Three members of MongoDB on one machine are slow. With this ttl, calls have their default timeout. */
export const REPLICA_SET_SETTINGS = { ttlMs: 16_000 }

const DEFAULT_SETTINGS: Omit<ProcessSettings, 'ttlMs'> = {
  tenant: 'shop',
  release: 1,
  hangs: false,
  isShortLived: false,
  scale: 1,
  clockOffsetMs: 0,
}

/** `HOLDFAST_FEATURES=lock,cache` runs only these features. */
const FEATURE_NAMES =
  process.env.HOLDFAST_FEATURES?.split(',') ??
  readdirSync(new URL('features', import.meta.url)).map((file) => file.replace('.ts', ''))
const FEATURES: [string, Feature][] = await Promise.all(
  FEATURE_NAMES.map(async (name) => [name, (await import(`./features/${name}.ts`)).default] as [string, Feature]),
)

/** Declares one test for each store. `play` stages the event; the stage asks its questions afterwards. */
export function defineEventTests(
  event: EventName,
  title: string,
  stores: StoreKind[],
  runEvent: (deployment: Deployment) => Promise<void>,
) {
  if (stores.length <= 2) {
    defineTestPerStore(event, title, stores, runEvent, FEATURES)
    return
  }
  // More than two stages with all features overload a small machine.
  for (let first = 0; first < stores.length; first += 2) {
    const pair = stores.slice(first, first + 2)
    describe(pair.join(' and '), () => defineTestPerStore(event, title, pair, runEvent, FEATURES))
  }
}

/** Like `defineEventTests`, for a scene that concerns only the named feature. */
export function defineFeatureEventTests(feature: string, ...args: Parameters<typeof defineEventTests>): void {
  const features = FEATURES.filter(([name]) => name === feature)
  if (features.length > 0) defineTestPerStore(...args, features)
}

function defineTestPerStore(
  ...[event, title, stores, runEvent, features]: [...Parameters<typeof defineEventTests>, typeof FEATURES]
): void {
  for (const store of stores) {
    it(`on ${store}, ${title}`, { concurrent: true, timeout: 4 * WAIT_TIMEOUT_MS }, async () => {
      const deployment = new Deployment({ event, store }, await startServers({ event, store }), features)
      try {
        await deployment.prepare()
        await runEvent(deployment)
        await deployment.stopAndVerify()
      } finally {
        await deployment.tearDown()
      }
    })
  }
}

export class Deployment {
  readonly scenario: Scenario
  readonly servers: Servers
  /** The processes that were started, also those that have ended. */
  readonly processes: AppProcess[] = []
  /** A pool on the application's database. */
  pool: pg.Pool
  readonly #features: [string, Feature][]
  readonly #serversToStop: Server[]
  readonly #unsafeWindows: { startMs: number; endMs: number }[] = []

  constructor(scenario: Scenario, servers: Servers, features = FEATURES) {
    this.scenario = scenario
    this.servers = servers
    this.pool = createPool(servers.postgres.url)
    this.#features = features.filter(([, feature]) => feature.runsIn?.(scenario) ?? true)
    this.#serversToStop = [...new Set([servers.postgres, servers.redis, ...servers.members])]
    if (servers.address !== undefined) this.#serversToStop.push(servers.address)
  }

  /** The first server of the lease store. */
  get storeServer(): Server {
    return this.servers.members[0] as Server
  }

  get storeAddress(): ServerProxy {
    return this.servers.address as ServerProxy
  }

  get ttlMs(): number {
    return LONGER_TTLS_MS[this.scenario.event] ?? SHORT_TTL_MS
  }

  get lines(): LogLine[] {
    return this.processes.flatMap(({ lines }) => lines)
  }

  get hasStalled(): boolean {
    return this.processes.some(({ hasStalled }) => hasStalled)
  }

  async prepare(): Promise<void> {
    for (const [, feature] of this.#features) await feature.prepare?.(this.pool)
  }

  async start(settings: Partial<ProcessSettings> = {}): Promise<AppProcess> {
    const features = this.#features.map(([name]) => name)
    const name = `process-${this.processes.length + 1}`
    const { ttlMs } = this
    const process = new AppProcess({
      ...DEFAULT_SETTINGS,
      ttlMs,
      ...settings,
      name,
      features,
      store: this.scenario.store,
    })
    this.processes.push(process)
    await process.start(this.servers)
    return process
  }

  /** Starts two processes, and waits until they work. */
  async startTwo(settings: Partial<ProcessSettings> = {}): Promise<[AppProcess, AppProcess]> {
    const both = await Promise.all([this.start(settings), this.start(settings)])
    await this.expectProgress(settings.tenant)
    return both
  }

  /** Takes over a server that the test has started. With `url`, it is the application's database from then on. */
  async adoptServer(server: Server, url?: string): Promise<void> {
    this.#serversToStop.push(server)
    if (url === undefined) return
    await this.pool.end()
    this.pool = createPool(url)
  }

  /** Runs a step in which the store loses data or has two primaries. The docs promise less for that time and one ttl. */
  async runUnsafeStep(step: () => Promise<unknown>): Promise<void> {
    const window = { startMs: nowMs(), endMs: Number.POSITIVE_INFINITY }
    this.#unsafeWindows.push(window)
    await step()
    window.endMs = nowMs() + this.ttlMs
    await this.expectProgress(undefined, window.endMs)
  }

  /** The jobs that have done no work since `since`. */
  idleJobs(sinceMs: number, tenant = DEFAULT_SETTINGS.tenant): string[] {
    const done = this.lines.filter((line) => line.type === 'done' && line.atMs > sinceMs && line.tenant === tenant)
    const working = new Set(done.map(({ feature, job }) => `${feature}/${job}`))
    return this.#features
      .flatMap(([name, { jobs }]) => jobs.map((job) => `${name}/${job}`))
      .filter((job) => !working.has(job))
  }

  /** Waits until every job of every feature has done work after `since`. */
  expectProgress(tenant?: string, sinceMs = nowMs()): Promise<void> {
    return this.#waitUntilNone('jobs that do not go on', () => this.idleJobs(sinceMs, tenant))
  }

  /** Waits until this process has done any work after `since`. Some jobs run in one process only. */
  expectProgressIn(process: AppProcess, sinceMs = nowMs()): Promise<void> {
    const hasWorked = () => process.lines.some(({ type, atMs }) => type === 'done' && atMs > sinceMs)
    return this.#waitUntilNone('processes that do no work', () => (hasWorked() ? [] : [process.settings.name]))
  }

  /** Waits for work of all jobs, and of each of these processes, after a TTL. Until then, holders need no server. */
  async expectProgressInAll(processes: readonly [AppProcess, ...AppProcess[]]): Promise<void> {
    const sinceMs = nowMs() + processes[0].settings.ttlMs
    await Promise.all([
      this.expectProgress(undefined, sinceMs),
      ...processes.map((process) => this.expectProgressIn(process, sinceMs)),
    ])
  }

  /** Waits until the warnings that the features require in this scene have been printed. */
  expectRequiredWarnings(): Promise<void> {
    const required = this.#features.flatMap(([, feature]) => feature.warnings(this.scenario).must ?? [])
    const isPrinted = (code: string) => this.processes.some(({ stderr }) => stderr.includes(`[${code}]`))
    return this.#waitUntilNone('warnings that are not printed', () => required.filter((code) => !isPrinted(code)))
  }

  async stopAndVerify(): Promise<void> {
    const running = this.processes.filter(({ hasExited }) => !hasExited)
    const tenants = new Set(this.processes.map(({ settings }) => settings.tenant))
    if (running.length > 0) await Promise.all([...tenants].map((tenant) => this.expectProgress(tenant)))
    await this.expectRequiredWarnings()
    await Promise.all(running.map((process) => process.stop()))
    const storeWasUnsafeBetween = (start: number, end: number) =>
      this.#unsafeWindows.some(({ startMs, endMs }) => end >= startMs && start <= endMs)
    const storeWasUnsafe = (atMs: number) => storeWasUnsafeBetween(atMs, atMs)
    const { pool, hasStalled } = this
    const killed = this.processes.filter(({ wasKilled }) => wasKilled).map(({ settings }) => settings.name)
    if (hasStalled)
      console.log(`${this.scenario.event} on ${this.scenario.store}: a stall excuses warnings about delays`)
    for (const [name, feature] of this.#features) {
      for (const tenant of tenants) {
        const lines = this.lines.filter((line) => line.feature === name && line.tenant === tenant)
        await feature.expectSafe({
          ...this.scenario,
          lines,
          tenant,
          pool,
          storeWasUnsafe,
          storeWasUnsafeBetween,
          hasStalled,
          killed,
        })
      }
    }
    for (const process of this.processes) this.#expectOnlyKnownWarnings(process)
  }

  async tearDown(): Promise<void> {
    await Promise.all(this.processes.map((process) => process.kill()))
    await this.pool.end()
    await Promise.all(this.#serversToStop.map((server) => server.stop()))
  }

  /** A process prints only warnings that a feature expects, and repeats none within a minute, except after a recovery. */
  #expectOnlyKnownWarnings({ stderr, warningHeadings: headings }: AppProcess): void {
    const expected = this.#features.flatMap(([, feature]) => Object.values(feature.warnings(this.scenario)).flat())
    if (this.hasStalled) expected.push(...DELAY_WARNINGS)
    expected.push(RECOVERED) // It only follows another warning, which has to be expected.
    const isNoise = (text: string) => this.scenario.event === 'failover-at-one-address' && IOREDIS_RECONNECTS.test(text)
    const printed = stderr.split(/^(?=\(node:\d+\) )/m).filter((text) => text !== '' && !isNoise(text))
    const isExpected = (text: string) =>
      expected.includes(/^\S+ \[(\w+)\] /.exec(text)?.[1] ?? '') || (this.hasStalled && TASK_TIMED_OUT.test(text))
    const unexpected = printed.filter((text) => !isExpected(text))
    expect(unexpected).toEqual([])
    const repeated = headings.filter(({ text, atMs }, index) => {
      const before = headings.slice(0, index)
      const lastRecovery = before.findLastIndex((earlier) => earlier.text.includes(RECOVERED))
      return before
        .slice(Math.max(0, lastRecovery))
        .some((earlier) => earlier.text === text && atMs - earlier.atMs < NO_REPEAT_MS)
    })
    expect(repeated.filter(({ text }) => !isNoise(text))).toEqual([])
  }

  async #waitUntilNone(description: string, listMissing: () => string[]): Promise<void> {
    await waitUntil(description, () => listMissing().length === 0, WAIT_TIMEOUT_MS).catch(() => {
      const failures = this.lines.filter(({ type }) => type === 'failed').slice(-5)
      const output = [...this.processes.map(({ stderr }) => stderr), ...failures.map((line) => JSON.stringify(line))]
      throw new Error(`${description}: ${listMissing().join(', ')}\n${output.join('\n')}`)
    })
  }
}

const createPool = (url: string) => new pg.Pool({ connectionString: url }).on('error', () => {})
