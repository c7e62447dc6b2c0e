// Simulates an application that uses two of the cache's features under load. A run has three phases: normal operation,
// a database outage, and a rolling deploy that changes the shape of the values.
import type { CacheBackend } from '../../../src/cache/backend/contract.js'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { DATABASE_DOWN, Database } from './database.js'
import { Deployment, type DeploymentContext } from './deployment.js'
import { Environment } from './environment.js'
import { type Feature, type FeatureName, features, type Pair, type WriteKind } from './features.js'
import { History } from './history.js'
import { JournalTable } from './journals.js'

/** Key 0 is never written, so reading it shows whether the cache serves hits again. */
const KEYS = [0, 1, 2]
const READS_PER_BURST = 5
/** Longer than a follower may lag before a cache without a store is bypassed. */
const OUTAGE_MS = 6_000
/** For this long after the outage, calls may still fail. */
const RECOVERY_MS = 2_500
/** If nothing fails, a follower or an invalidation message brings a commit to every process within this time. */
const LAG_MS = 800
/** The longer limit for when one process reads a log for the others, because it can close or fail briefly. */
const TAKEOVER_MS = 3_500
/** The limit on running and waiting queries. It allows for loads, their retries after a timeout, and other work. */
const QUERIES_PER_PROCESS_MAX = 30

/** Returns the run's history, which lists its violations. `everyMs` is the mean time between two bursts of reads. */
export const simulatePair = (pair: Pair, seed: number, everyMs: number): Promise<History> =>
  new PairRun(pair, seed).run(everyMs)

class PairRun {
  readonly #context: DeploymentContext
  readonly #env: Environment
  readonly #history: History
  readonly #writeKinds: readonly WriteKind[]
  readonly #runningCalls = new Set<Promise<void>>()
  readonly #keysBeingWritten = new Set<number>()
  readonly #allDeployments: Deployment[] = []
  /** The processes that get requests. */
  #serving: Deployment[] = []
  #isStoreDown = false
  /** The outage and the recovery from it. Calls that overlap this time may fail. */
  #outageWindow = { fromMs: Number.POSITIVE_INFINITY, toMs: 0 }

  constructor(pair: Pair, seed: number) {
    const env = new Environment(seed)
    const usedFeatures: Feature[] = pair.map((name) => features[name])
    const staleMs = Math.max(
      ...usedFeatures.map(
        ({ namespaceOptions: options }) => options?.staleIfErrorMs ?? options?.staleWhileRevalidateMs ?? 0,
      ),
    )
    const ttlMs = staleMs > 0 ? 2_000 : env.pick([2_000, 60_000])
    const history = new History(env, ttlMs + staleMs)
    const database = new Database(env.clock)

    const writeRow = (key: number, version: number): void => {
      if (version < (context.table.get(key) ?? 1)) history.violations.push(`an older value was saved last: key ${key}`)
      context.table.set(key, version)
      const change = { table: 'rows', row: { id: key } }
      database.changes.push(change)
      for (const stream of context.streams) stream.write(change)
    }
    const context: DeploymentContext = {
      pair,
      env,
      history,
      database,
      ttlMs,
      writeRow,
      journals: new JournalTable(database, history, writeRow),
      store: pair.includes('no store')
        ? undefined
        : this.#withOutages(new MemoryCacheStore(env.clock, new MemoryBudget(2 ** 26))),
      leaseStore: memoryStore({ clock: env.clock }),
      table: new Map(),
      streams: new Set(),
    }

    this.#context = context
    this.#env = env
    this.#history = history
    // Write-behind uses only `set`, because the journal would overwrite every other kind of write. Otherwise the
    // features' own kinds are listed twice, so that they are picked more often.
    this.#writeKinds = this.#has('writeBehind')
      ? ['set']
      : ['invalidate', 'update', ...usedFeatures.flatMap(({ writes = [] }) => [...writes, ...writes])]
  }

  async run(everyMs: number): Promise<History> {
    const { database, table, store } = this.#context
    const env = this.#env
    const history = this.#history

    // Normal operation. Without a store or a follower, a process cannot learn of another's writes, so only one runs.
    const isSingleProcess = store === undefined && !this.#hasFollower
    for (let count = isSingleProcess ? 1 : 2; count > 0; count--) await this.#startProcess(1)
    await this.#runTraffic(2_000, everyMs)
    await this.#expectHits('while healthy')
    for (const { eventTypes } of this.#allDeployments)
      for (const type of eventTypes) history.violations.push(`a healthy cache reported ${type}`)

    // The database fails and recovers.
    this.#outageWindow = { fromMs: env.nowMs, toMs: env.nowMs + OUTAGE_MS + RECOVERY_MS }
    const endOutage = database.startOutage(env.pick(['hangs', 'refuses'] as const))
    if (this.#has('an outage of the store')) void this.#failStore()
    await this.#runTraffic(OUTAGE_MS, everyMs)
    endOutage()
    await this.#runTraffic(RECOVERY_MS, everyMs)
    await this.#expectHits('after the outage')

    // Release 2 starts beside release 1, and then replaces it. A single process has to stop first.
    if (isSingleProcess) await this.#stopProcess(0)
    await this.#startProcess(2)
    await this.#runTraffic(1_500, everyMs)
    await this.#expectHits('during the deploy')
    while (this.#serving.length > 1) await this.#stopProcess(0)
    await this.#runTraffic(1_500, everyMs)
    await this.#expectHits('after the deploy')
    await this.#stopProcess(0)

    for (const key of KEYS)
      if ((table.get(key) ?? 1) !== history.version(key)) history.violations.push(`a write was not saved: key ${key}`)
    for (const type of ['stale-entry', 'not-cacheable', 'changes-lost', 'invalidations-lost'])
      if (this.#allDeployments.some(({ eventTypes }) => eventTypes.has(type)))
        history.violations.push(`unexpected event: ${type}`)
    return history
  }

  #has(name: FeatureName): boolean {
    return this.#context.pair.includes(name)
  }

  get #hasFollower(): boolean {
    return this.#has('following a log') || this.#has('following an iterable')
  }

  async #startProcess(release: number): Promise<void> {
    const deployment = new Deployment(this.#context, release)
    await this.#env.clock.advanceUntil(deployment.start())
    this.#allDeployments.push(deployment)
    this.#serving.push(deployment)
  }

  /** Drains a process as a load balancer does: it gets no new requests, and closes when the running ones finish. */
  async #stopProcess(index: number): Promise<void> {
    const [deployment] = this.#serving.splice(index, 1)
    await this.#env.clock.advanceUntil(Promise.all(this.#runningCalls).then(() => deployment?.close()))
  }

  /** Sends bursts of concurrent reads and occasional writes for `ms`. Two writes of one key never overlap. */
  async #runTraffic(ms: number, everyMs: number): Promise<void> {
    const env = this.#env
    for (const endMs = env.nowMs + ms; env.nowMs < endMs;) {
      const reader = env.pick(this.#serving)
      const keys = env.chance(0.3) ? KEYS : [env.pick(KEYS)]
      for (let i = 0; i < READS_PER_BURST; i++) this.#startCall(() => reader.read(keys))

      const key = env.pick(KEYS.slice(1))
      if (!this.#keysBeingWritten.has(key) && env.chance(everyMs / 500)) this.#startCall(() => this.#write(key))

      // The mean of `randomMs` is a quarter of its maximum.
      await env.clock.advance(Math.min(endMs - env.nowMs, env.randomMs(4 * everyMs)))
      const { pendingQueries: queries } = this.#context.database
      if (queries > QUERIES_PER_PROCESS_MAX * this.#serving.length)
        this.#history.violations.push(`too many queries: ${queries}`)
    }
  }

  /** Starts a call without waiting for it, and records a violation if it fails unexpectedly. */
  #startCall(work: () => Promise<void>): void {
    const startMs = this.#env.nowMs
    const call = work()
      .catch((error) => {
        const mayFail = this.#env.nowMs >= this.#outageWindow.fromMs && startMs < this.#outageWindow.toMs
        const isOutageError = error === DATABASE_DOWN || ['LOAD_TIMEOUT', 'STORE_ERROR'].includes(error.code)
        if (error.code !== 'NOT_OWNER' && !(mayFail && isOutageError))
          this.#history.violations.push(`unexpected error at ${this.#env.nowMs} ms: ${error}`)
      })
      .finally(() => this.#runningCalls.delete(call))
    this.#runningCalls.add(call)
  }

  /** Writes a row, and records from when on the documented guarantees require reads to return its new version. */
  async #write(key: number): Promise<void> {
    const env = this.#env
    const history = this.#history
    const kind = env.pick(this.#writeKinds)
    const writer = this.#serving.find(({ owners }) => owners?.leaseOf(String(key))) ?? env.pick(this.#serving)

    const versionBefore = history.version(key)
    this.#keysBeingWritten.add(key)
    await writer.write(kind, key).finally(() => this.#keysBeingWritten.delete(key))
    const version = history.version(key)
    if (version === versionBefore) return

    // A write through the cache is visible in its own process immediately, and the store passes it on to the others.
    const requirement = { key, version, reason: `${kind} had returned` }
    if (kind !== 'external') history.requireVersion(0, { ...requirement, onlyProcess: writer.process })
    if (kind !== 'external' && this.#context.store !== undefined) {
      return history.requireVersion(this.#has('eventual') ? LAG_MS : 0, requirement)
    }

    // Otherwise a follower has to deliver the change, and an outage can delay that until the recovery has ended.
    const lagMs = this.#has('following a log') || this.#has('writeBehind') ? TAKEOVER_MS : LAG_MS
    void env.wait(lagMs).then(() => {
      const isDelayed = env.nowMs >= this.#outageWindow.fromMs && env.nowMs - lagMs < this.#outageWindow.toMs
      history.requireVersion(isDelayed ? Math.max(0, this.#outageWindow.toMs - env.nowMs) : 0, requirement)
    })
  }

  /** Reads key 0 in each process, and expects a round with only hits. Some rounds may miss because the TTL expires. */
  async #expectHits(phase: string): Promise<void> {
    const { clock } = this.#env
    await clock.advanceUntil(Promise.all(this.#runningCalls))

    for (let round = 0; round < 4; round++) {
      const readers = this.#serving.filter(({ owners }) => owners === undefined || owners.leaseOf('0'))
      const hits: boolean[] = []
      for (const reader of readers) hits.push(await clock.advanceUntil(reader.readIsHit(0)))
      if (hits.length > 0 && hits.every(Boolean)) return
      await clock.advance(250)
    }
    this.#history.violations.push(`no hits ${phase}`)
  }

  /**
   * Fails the store from 2 s before the database recovers until 1 s after. Reads may then be stale for a moment,
   * because the processes deliver their delayed invalidations one after another.
   */
  async #failStore(): Promise<void> {
    const env = this.#env
    await env.wait(OUTAGE_MS - 2_000)
    this.#isStoreDown = true
    await env.wait(3_000)
    this.#isStoreDown = false
    this.#history.exemptWindow = { fromMs: env.nowMs, toMs: env.nowMs + LAG_MS }
  }

  /** Wraps the store so that its calls reject while `#isStoreDown` is set. */
  #withOutages(store: CacheBackend): CacheBackend {
    return new Proxy(store, {
      get: (_, name: keyof CacheBackend) => {
        const member = store[name]
        if (typeof member !== 'function') return member
        return this.#isStoreDown && name !== 'subscribe'
          ? () => Promise.reject(new Error('no store'))
          : member.bind(store)
      },
    })
  }
}
