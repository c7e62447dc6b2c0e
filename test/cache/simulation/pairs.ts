// One run of a pair of features under load: healthy, through an outage of the database, and through a deploy that
// changes the shape of the values.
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

/** Key 0 is never written, so it shows whether hits come back. */
const KEYS = [0, 1, 2]
const READS_AT_ONCE = 5
/** Longer than a follower may lag before a cache without a store is bypassed. */
const OUTAGE_MS = 6_000
const RECOVERY_MS = 2_500
/** How long after a commit a follower or a message has reached every process, if nothing fails. */
const LAG_MS = 800
/** The process that reads a log for the others can close, or fail for a moment. */
const TAKEOVER_MS = 3_500
/** The pool may hold this many queries for each process: loads, their repeats after a timeout, and the other work. */
const QUERIES_MAX = 30

/** Returns the violations. `everyMs` is the mean time between two bursts of reads. */
export const simulatePair = (pair: Pair, seed: number, everyMs: number): Promise<History> =>
  new PairRun(pair, seed).run(everyMs)

class PairRun {
  readonly #site: DeploymentContext
  readonly #world: Environment
  readonly #history: History
  readonly #writes: readonly WriteKind[]
  readonly #calls = new Set<Promise<void>>()
  readonly #writing = new Set<number>()
  readonly #all: Deployment[] = []
  /** The processes that get requests. */
  #serving: Deployment[] = []
  #isStoreDown = false
  /** Calls that overlap this time may fail. */
  #trouble = { fromMs: Number.POSITIVE_INFINITY, toMs: 0 }

  constructor(pair: Pair, seed: number) {
    const world = new Environment(seed)
    const used: Feature[] = pair.map((name) => features[name])
    const staleMs = Math.max(
      ...used.map(({ namespaceOptions: one }) => one?.staleIfErrorMs ?? one?.staleWhileRevalidateMs ?? 0),
    )
    const ttlMs = staleMs > 0 ? 2_000 : world.pick([2_000, 60_000])
    const history = new History(world, ttlMs + staleMs)
    const database = new Database(world.clock)
    const writeRow = (key: number, version: number): void => {
      if (version < (site.table.get(key) ?? 1)) history.violations.push(`an older value was saved last: key ${key}`)
      site.table.set(key, version)
      const change = { table: 'rows', row: { id: key } }
      database.changes.push(change)
      for (const stream of site.streams) stream.write(change)
    }
    const site: DeploymentContext = {
      pair,
      env: world,
      history,
      database,
      ttlMs,
      writeRow,
      journals: new JournalTable(database, history, writeRow),
      store: pair.includes('no store')
        ? undefined
        : this.#failing(new MemoryCacheStore(world.clock, new MemoryBudget(2 ** 26))),
      leaseStore: memoryStore({ clock: world.clock }),
      table: new Map(),
      streams: new Set(),
    }
    this.#site = site
    this.#world = world
    this.#history = history
    // The journal would overwrite every other kind of write.
    this.#writes = this.#has('writeBehind')
      ? ['set']
      : ['invalidate', 'update', ...used.flatMap(({ writes = [] }) => [...writes, ...writes])]
  }

  async run(everyMs: number): Promise<History> {
    const { database, table, store } = this.#site
    const world = this.#world
    const history = this.#history
    // Without a store, only a follower can tell a process about the writes of another.
    const isAlone = store === undefined && !this.#follows
    for (let count = isAlone ? 1 : 2; count > 0; count--) await this.#start(1)
    await this.#traffic(2_000, everyMs)
    await this.#expectHits('while healthy')
    for (const { eventTypes: events } of this.#all)
      for (const type of events) history.violations.push(`a healthy cache reported ${type}`)

    this.#trouble = { fromMs: world.nowMs, toMs: world.nowMs + OUTAGE_MS + RECOVERY_MS }
    const endOutage = database.startOutage(world.pick(['hangs', 'refuses'] as const))
    if (this.#has('an outage of the store')) void this.#failStore()
    await this.#traffic(OUTAGE_MS, everyMs)
    endOutage()
    await this.#traffic(RECOVERY_MS, everyMs)
    await this.#expectHits('after the outage')

    if (isAlone) await this.#stop(0)
    await this.#start(2)
    await this.#traffic(1_500, everyMs)
    await this.#expectHits('during the deploy')
    while (this.#serving.length > 1) await this.#stop(0)
    await this.#traffic(1_500, everyMs)
    await this.#expectHits('after the deploy')
    await this.#stop(0)

    for (const key of KEYS)
      if ((table.get(key) ?? 1) !== history.version(key)) history.violations.push(`a write was not saved: key ${key}`)
    for (const type of ['stale-entry', 'not-cacheable', 'changes-lost', 'invalidations-lost'])
      if (this.#all.some(({ eventTypes: events }) => events.has(type)))
        history.violations.push(`unexpected event: ${type}`)
    return history
  }

  #has(name: FeatureName): boolean {
    return this.#site.pair.includes(name)
  }

  get #follows(): boolean {
    return this.#has('following a log') || this.#has('following an iterable')
  }

  async #start(release: number): Promise<void> {
    const deployment = new Deployment(this.#site, release)
    await this.#world.clock.advanceUntil(deployment.start())
    this.#all.push(deployment)
    this.#serving.push(deployment)
  }

  /** Stops a process as a load balancer does: first its requests end. */
  async #stop(index: number): Promise<void> {
    const [deployment] = this.#serving.splice(index, 1)
    await this.#world.clock.advanceUntil(Promise.all(this.#calls).then(() => deployment?.close()))
  }

  async #traffic(ms: number, everyMs: number): Promise<void> {
    const world = this.#world
    for (const endMs = world.nowMs + ms; world.nowMs < endMs; ) {
      const reader = world.pick(this.#serving)
      const keys = world.chance(0.3) ? KEYS : [world.pick(KEYS)]
      for (let i = 0; i < READS_AT_ONCE; i++) this.#call(() => reader.read(keys))
      const key = world.pick(KEYS.slice(1))
      if (!this.#writing.has(key) && world.chance(everyMs / 500)) this.#call(() => this.#write(key))
      await world.clock.advance(Math.min(endMs - world.nowMs, world.randomMs(4 * everyMs)))
      const { pendingQueries: queries } = this.#site.database
      if (queries > QUERIES_MAX * this.#serving.length) this.#history.violations.push(`too many queries: ${queries}`)
    }
  }

  #call(work: () => Promise<void>): void {
    const startMs = this.#world.nowMs
    const call = work()
      .catch((error) => {
        const mayFail = this.#world.nowMs >= this.#trouble.fromMs && startMs < this.#trouble.toMs
        const isOfOutage = error === DATABASE_DOWN || ['LOAD_TIMEOUT', 'STORE_ERROR'].includes(error.code)
        if (error.code !== 'NOT_OWNER' && !(mayFail && isOfOutage))
          this.#history.violations.push(`unexpected error at ${this.#world.nowMs} ms: ${error}`)
      })
      .finally(() => this.#calls.delete(call))
    this.#calls.add(call)
  }

  /** Writes a row, and notes from when on the documented promises require its new version. */
  async #write(key: number): Promise<void> {
    const world = this.#world
    const history = this.#history
    const kind = world.pick(this.#writes)
    const writer = this.#serving.find(({ owners }) => owners?.leaseOf(String(key))) ?? world.pick(this.#serving)
    const before = history.version(key)
    this.#writing.add(key)
    await writer.write(kind, key).finally(() => this.#writing.delete(key))
    const version = history.version(key)
    if (version === before) return
    const requirement = { key, version, reason: `${kind} had returned` }
    if (kind !== 'external') history.requireVersion(0, { ...requirement, onlyProcess: writer.process })
    if (kind !== 'external' && this.#site.store !== undefined) {
      return history.requireVersion(this.#has('eventual') ? LAG_MS : 0, requirement)
    }
    const lagMs = this.#has('following a log') || this.#has('writeBehind') ? TAKEOVER_MS : LAG_MS
    void world.wait(lagMs).then(() => {
      const isDelayed = world.nowMs >= this.#trouble.fromMs && world.nowMs - lagMs < this.#trouble.toMs
      history.requireVersion(isDelayed ? Math.max(0, this.#trouble.toMs - world.nowMs) : 0, requirement)
    })
  }

  /** Reads key 0 in all processes in turn. A round can miss because of the ttl, but not all can. */
  async #expectHits(when: string): Promise<void> {
    const { clock } = this.#world
    await clock.advanceUntil(Promise.all(this.#calls))
    for (let round = 0; round < 4; round++) {
      const readers = this.#serving.filter(({ owners }) => owners === undefined || owners.leaseOf('0'))
      const hits: boolean[] = []
      for (const reader of readers) hits.push(await clock.advanceUntil(reader.readIsHit(0)))
      if (hits.length > 0 && hits.every(Boolean)) return
      await clock.advance(250)
    }
    this.#history.violations.push(`no hits ${when}`)
  }

  /** The store fails shortly before the database is back. Delayed invalidations reach it one process at a time. */
  async #failStore(): Promise<void> {
    const world = this.#world
    await world.wait(OUTAGE_MS - 2_000)
    this.#isStoreDown = true
    await world.wait(3_000)
    this.#isStoreDown = false
    this.#history.failoverWindow = { fromMs: world.nowMs, toMs: world.nowMs + LAG_MS }
  }

  #failing(store: CacheBackend): CacheBackend {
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
