// One process in the simulation of feature pairs (pairs.ts). It runs one release of an application, whose cache uses
// the two features of the run, and records each broken promise as a violation in the history.
import { AsyncLocalStorage } from 'node:async_hooks'
import { PassThrough } from 'node:stream'
import type { CacheBackend } from '../../../src/cache/backend/contract.js'
import { type Cache, type ChangedRow, createCache, type Load, type Namespace } from '../../../src/cache/index.js'
import { createLeases, type LeaseStore, type Partitions } from '../../../src/index.js'
import type { Database } from './database.js'
import { type Environment, SimulatedProcess } from './environment.js'
import { type Feature, type FeatureName, features, Money, type Pair, type Row, type WriteKind } from './features.js'
import type { History } from './history.js'
import type { JournalTable } from './journals.js'

/** The version that a transaction sees in a row that it has changed but not committed. */
const UNCOMMITTED_VERSION = Number.MAX_SAFE_INTEGER
/**
 * How many loads of a key, started since its last write, may run concurrently: the load that the readers share, a
 * second one if loads outlast the TTL, and a verification.
 */
const LOADS_PER_KEY_MAX = 3
/** The cache does not limit the loads in transactions. In a real application, the connection pool does. */
const TRANSACTIONS_MAX = 10

interface OpenTransaction {
  readonly endCallbacks: ((isCommitted: boolean) => Promise<void>)[]
  /** The key whose row the transaction has changed. */
  changedKey?: number
}

/** The application's transaction, which a loader joins as it does under an ORM. */
const openTransaction = new AsyncLocalStorage<OpenTransaction>()

/** The parts that all processes of a run share. */
export interface DeploymentContext {
  readonly pair: Pair
  readonly env: Environment
  readonly history: History
  readonly database: Database
  readonly journals: JournalTable
  readonly store: CacheBackend | undefined
  readonly leaseStore: LeaseStore
  readonly ttlMs: number
  /** The version in each row. With write-behind, it lags behind the version in `history`. */
  readonly table: Map<number, number>
  readonly streams: Set<PassThrough>
  writeRow(key: number, version: number): void
}

export class Deployment {
  readonly process: SimulatedProcess
  readonly release: number
  readonly rows: Namespace<number, Row | undefined>
  readonly cache: Cache
  readonly owners: Partitions | undefined
  readonly eventTypes = new Set<string>()
  readonly #context: DeploymentContext
  readonly #leases: ReturnType<typeof createLeases> | undefined
  /** For each key, the signals of the running loads that began after its last write. */
  readonly #runningLoads = new Map<number, Set<AbortSignal>>()
  #openTransactionCount = 0

  constructor(context: DeploymentContext, release: number) {
    const { env, store, ttlMs } = context
    const { clock, random } = env
    const usedFeatures: Feature[] = context.pair.map((name) => features[name])
    this.#context = context
    this.process = new SimulatedProcess(env)
    this.release = release

    this.#leases = this.#uses('owners')
      ? createLeases({ store: context.leaseStore, closeStore: false, clock, random })
      : undefined
    this.owners = this.#leases?.partition('rows', { count: 2, settleMs: 0 })

    this.cache = createCache({
      clock,
      random,
      onEvent: ({ type }) => this.eventTypes.add(type),
      ...(store && { store }),
      ...(this.#uses('ambientTransactions') && {
        ambientTransactions: {
          current: () => openTransaction.getStore(),
          onEnd: ({ endCallbacks }, callback) => endCallbacks.push(callback),
        },
      }),
      ...Object.assign({}, ...usedFeatures.map(({ cacheOptions }) => cacheOptions)),
    })

    const loadMany: Load<readonly number[], [number, Row][]> = async (keys, { signal }) =>
      (await this.#query(keys, signal)).map((row) => [row.key, row])
    this.rows = this.cache.namespace<number, Row>('rows', {
      ttlMs: this.#uses('a ttl function') ? () => ttlMs - (env.nowMs % 500) : ttlMs,
      ...(this.#uses('loadMany') ? { loadMany } : { load: this.#load }),
      ...((this.#uses('shapeVersion') || release > 1) && { shapeVersion: release }),
      ...(this.#uses('save') && {
        save: async (key: number) => this.#makeRow(key, await this.#commit(key)),
        version: ({ version }: Row) => version,
      }),
      ...(this.#uses('writeBehind') && { writeBehind: context.journals.open(release) }),
      ...(this.owners && { owners: this.owners }),
      ...Object.assign({}, ...usedFeatures.map(({ namespaceOptions }) => namespaceOptions)),
    })
  }

  async start(): Promise<void> {
    const { database, streams } = this.#context
    const handlers = { rows: (row: ChangedRow) => this.#invalidate(row.id) }
    if (this.#uses('following a log')) await this.cache.follow(database.changeSource, handlers)

    if (!this.#uses('following an iterable')) return
    const stream = new PassThrough({ objectMode: true })
    streams.add(stream)
    await this.cache.follow(stream, handlers)
  }

  async close(): Promise<void> {
    await this.cache.close()
    await this.#leases?.close()
  }

  /** Reads the keys in the way that the features ask for, and checks the result against the history. */
  async read(keys: readonly number[]): Promise<void> {
    const { history, env } = this.#context
    const checks = keys.map((key) => history.beginRead(this.process, key))
    const options = this.#uses('signal') ? { signal: new AbortController().signal } : undefined
    const load = this.#uses('a loader passed to get') ? this.#load.bind(this) : undefined
    const read = async () =>
      keys.length > 1 ? this.rows.getMany(keys, options) : [await this.rows.get(keys[0] as number, load, options)]

    const mayBeginTransaction = this.#uses('hitsInTransactions') && this.#openTransactionCount < TRANSACTIONS_MAX
    const rows = await (mayBeginTransaction && env.chance(0.5) ? this.#inTransaction(read) : read())

    for (const [i, row] of rows.entries()) {
      checks[i]?.(row?.version)
      // The row must have this release's shape, the right key, and a price of the right class.
      const expected = this.#makeRow(keys[i] as number, 0)
      if (row?.release !== this.release || row.key !== keys[i] || row.price.constructor !== expected.price.constructor)
        history.violations.push(`wrong value: release ${this.release} read ${JSON.stringify(row)} for key ${keys[i]}`)
    }
  }

  /** Reads a key, in a transaction if the cache promises hits there. Returns whether the read was a fresh hit. */
  async readIsHit(key: number): Promise<boolean> {
    const countMissesAndStaleHits = () => this.rows.stats.misses + this.rows.stats.staleHits
    const countBefore = countMissesAndStaleHits()
    const read = () => this.rows.get(key)
    await (this.#uses('hitsInTransactions') && !this.#uses('owners') ? this.#inTransaction(read) : read())
    return countMissesAndStaleHits() === countBefore
  }

  /** Writes the next version of a row. No other write of the key may be running. */
  async write(kind: WriteKind, key: number): Promise<void> {
    const { history, env } = this.#context
    this.#runningLoads.delete(key)

    if (kind === 'set') return this.rows.set(key, this.#makeRow(key, history.version(key) + 1))
    if (kind === 'update') return void (await this.rows.update(key, () => this.#commit(key)))
    if (kind === 'transaction' || kind === 'ambient') {
      const willCommit = env.chance(0.7)
      return this.#inTransaction(async (transaction) => {
        transaction.changedKey = key
        await this.#invalidate(key)
        const row = await this.rows.get(key)
        if (row?.version !== UNCOMMITTED_VERSION) history.violations.push('a transaction has not read its own write')
        if (willCommit) await this.#commit(key)
      }, kind)
    }

    await this.#commit(key)
    if (kind === 'invalidate') await this.#invalidate(key)
    if (kind === 'tag') await this.cache.invalidateTag(`tag of ${key}`)
    if (kind === 'clear') await this.rows.clear()
  }

  async #inTransaction<Result>(
    work: (transaction: OpenTransaction) => Promise<Result>,
    kind: WriteKind = this.#uses('ambientTransactions') ? 'ambient' : 'transaction',
  ): Promise<Result> {
    const transaction: OpenTransaction = { endCallbacks: [] }
    const run = () => openTransaction.run(transaction, work, transaction)

    let isCommitted = false
    this.#openTransactionCount++
    try {
      const result = await (kind === 'ambient' ? run() : this.cache.transaction(run))
      isCommitted = true
      return result
    } finally {
      this.#openTransactionCount--
      for (const callback of transaction.endCallbacks) await callback(isCommitted)
    }
  }

  #uses(name: FeatureName): boolean {
    return this.#context.pair.includes(name)
  }

  #invalidate(key: number): Promise<void> {
    return this.rows.invalidate(key, { reload: this.#uses('reload') })
  }

  #makeRow(key: number, version: number): Row {
    const price = this.#uses('types') || this.#uses('codec') ? new Money(version) : version
    return { key, version, release: this.release, price }
  }

  #commit(key: number): Promise<number> {
    const { database, history, env, writeRow } = this.#context
    return database.query(env.randomMs(50), () => {
      const version = history.commit(key)
      writeRow(key, version)
      return version
    })
  }

  readonly #load: Load<number, Row> = async (key, { signal }) => (await this.#query([key], signal))[0] as Row

  async #query(keys: readonly number[], signal: AbortSignal): Promise<Row[]> {
    const { database, history, table, env } = this.#context
    const transaction = openTransaction.getStore()
    const select = () =>
      keys.map((key) =>
        this.#makeRow(key, key === transaction?.changedKey ? UNCOMMITTED_VERSION : (table.get(key) ?? 1)),
      )

    // A transaction has its own connection, so it does not wait for the pool.
    if (transaction !== undefined) return select()

    for (const key of keys) {
      const running = new Set([...(this.#runningLoads.get(key) ?? []), signal].filter(({ aborted }) => !aborted))
      this.#runningLoads.set(key, running)
      if (running.size > LOADS_PER_KEY_MAX) history.violations.push(`too many loads: key ${key} at ${env.nowMs} ms`)
    }

    try {
      return await database.query(env.randomMs(200), select)
    } finally {
      for (const key of keys) this.#runningLoads.get(key)?.delete(signal)
    }
  }
}
