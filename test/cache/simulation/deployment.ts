// One process of the simulation of pairs: a release of an application that uses the features of its run.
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

const UNCOMMITTED = Number.MAX_SAFE_INTEGER
/** Since the key's last write: the readers' load, a second one if loads outlast the ttl, and a verification. */
const LOADS_OF_A_KEY_MAX = 3
/** A pool limits the open transactions, whose loads the cache does not limit. */
const TRANSACTIONS_MAX = 10

interface OpenTransaction {
  readonly ends: ((isCommitted: boolean) => Promise<void>)[]
  /** The key whose row the transaction has changed. */
  changed?: number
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
  readonly #site: DeploymentContext
  readonly #leases: ReturnType<typeof createLeases> | undefined
  readonly #running = new Map<number, Set<AbortSignal>>()
  #transactions = 0

  constructor(site: DeploymentContext, release: number) {
    const { env: world, store, ttlMs } = site
    const { clock, random } = world
    const used: Feature[] = site.pair.map((name) => features[name])
    this.#site = site
    this.process = new SimulatedProcess(world)
    this.release = release
    this.#leases = this.#has('owners')
      ? createLeases({ store: site.leaseStore, closeStore: false, clock, random })
      : undefined
    this.owners = this.#leases?.partition('rows', { count: 2, settleMs: 0 })
    this.cache = createCache({
      clock,
      random,
      onEvent: ({ type }) => this.eventTypes.add(type),
      ...(store && { store }),
      ...(this.#has('ambientTransactions') && {
        ambientTransactions: { current: () => openTransaction.getStore(), onEnd: ({ ends }, end) => ends.push(end) },
      }),
      ...Object.assign({}, ...used.map(({ cacheOptions: ofCache }) => ofCache)),
    })
    const loadMany: Load<readonly number[], [number, Row][]> = async (keys, { signal }) =>
      (await this.#query(keys, signal)).map((row) => [row.key, row])
    this.rows = this.cache.namespace<number, Row>('rows', {
      ttlMs: this.#has('a ttl function') ? () => ttlMs - (world.nowMs % 500) : ttlMs,
      ...(this.#has('loadMany') ? { loadMany } : { load: this.#load }),
      ...((this.#has('shapeVersion') || release > 1) && { shapeVersion: release }),
      ...(this.#has('save') && {
        save: async (key: number) => this.#row(key, await this.#commit(key)),
        version: ({ version }: Row) => version,
      }),
      ...(this.#has('writeBehind') && { writeBehind: site.journals.open(release) }),
      ...(this.owners && { owners: this.owners }),
      ...Object.assign({}, ...used.map(({ namespaceOptions: ofNamespace }) => ofNamespace)),
    })
  }

  async start(): Promise<void> {
    const { database, streams } = this.#site
    const handlers = { rows: (row: ChangedRow) => this.#invalidate(row.id) }
    if (this.#has('following a log')) await this.cache.follow(database.changeSource, handlers)
    if (!this.#has('following an iterable')) return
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
    const { history, env: world } = this.#site
    const checks = keys.map((key) => history.beginRead(this.process, key))
    const options = this.#has('signal') ? { signal: new AbortController().signal } : undefined
    const load = this.#has('a loader passed to get') ? this.#load.bind(this) : undefined
    const read = async () =>
      keys.length > 1 ? this.rows.getMany(keys, options) : [await this.rows.get(keys[0] as number, load, options)]
    const mayBegin = this.#has('hitsInTransactions') && this.#transactions < TRANSACTIONS_MAX
    const rows = await (mayBegin && world.chance(0.5) ? this.#inTransaction(read) : read())
    for (const [i, row] of rows.entries()) {
      checks[i]?.(row?.version)
      const expected = this.#row(keys[i] as number, 0)
      if (row?.release !== this.release || row.key !== keys[i] || row.price.constructor !== expected.price.constructor)
        history.violations.push(`wrong value: release ${this.release} read ${JSON.stringify(row)} for key ${keys[i]}`)
    }
  }

  /** Reads a key, in a transaction if the cache promises hits there. Returns whether the read was a fresh hit. */
  async readIsHit(key: number): Promise<boolean> {
    const others = () => this.rows.stats.misses + this.rows.stats.staleHits
    const before = others()
    const read = () => this.rows.get(key)
    await (this.#has('hitsInTransactions') && !this.#has('owners') ? this.#inTransaction(read) : read())
    return others() === before
  }

  /** Writes the next version of a row. No other write of the key may be running. */
  async write(kind: WriteKind, key: number): Promise<void> {
    const { history, env: world } = this.#site
    this.#running.delete(key)
    if (kind === 'set') return this.rows.set(key, this.#row(key, history.version(key) + 1))
    if (kind === 'update') return void (await this.rows.update(key, () => this.#commit(key)))
    if (kind === 'transaction' || kind === 'ambient') {
      const commits = world.chance(0.7)
      return this.#inTransaction(async (transaction) => {
        transaction.changed = key
        await this.#invalidate(key)
        const row = await this.rows.get(key)
        if (row?.version !== UNCOMMITTED) history.violations.push('a transaction has not read its own write')
        if (commits) await this.#commit(key)
      }, kind)
    }
    await this.#commit(key)
    if (kind === 'invalidate') await this.#invalidate(key)
    if (kind === 'tag') await this.cache.invalidateTag(`tag of ${key}`)
    if (kind === 'clear') await this.rows.clear()
  }

  async #inTransaction<Result>(
    work: (transaction: OpenTransaction) => Promise<Result>,
    kind: WriteKind = this.#has('ambientTransactions') ? 'ambient' : 'transaction',
  ): Promise<Result> {
    const transaction: OpenTransaction = { ends: [] }
    const run = () => openTransaction.run(transaction, work, transaction)
    let isCommitted = false
    this.#transactions++
    try {
      const result = await (kind === 'ambient' ? run() : this.cache.transaction(run))
      isCommitted = true
      return result
    } finally {
      this.#transactions--
      for (const end of transaction.ends) await end(isCommitted)
    }
  }

  #has(name: FeatureName): boolean {
    return this.#site.pair.includes(name)
  }

  #invalidate(key: number): Promise<void> {
    return this.rows.invalidate(key, { reload: this.#has('reload') })
  }

  #row(key: number, version: number): Row {
    const price = this.#has('types') || this.#has('codec') ? new Money(version) : version
    return { key, version, release: this.release, price }
  }

  #commit(key: number): Promise<number> {
    const { database, history, env: world, writeRow } = this.#site
    return database.query(world.randomMs(50), () => {
      const version = history.commit(key)
      writeRow(key, version)
      return version
    })
  }

  readonly #load: Load<number, Row> = async (key, { signal }) => (await this.#query([key], signal))[0] as Row

  async #query(keys: readonly number[], signal: AbortSignal): Promise<Row[]> {
    const { database, history, table, env: world } = this.#site
    const transaction = openTransaction.getStore()
    const select = () =>
      keys.map((key) => this.#row(key, key === transaction?.changed ? UNCOMMITTED : (table.get(key) ?? 1)))
    // A transaction has a connection of its own.
    if (transaction !== undefined) return select()
    for (const key of keys) {
      const running = new Set([...(this.#running.get(key) ?? []), signal].filter(({ aborted }) => !aborted))
      this.#running.set(key, running)
      if (running.size > LOADS_OF_A_KEY_MAX) history.violations.push(`too many loads: key ${key} at ${world.nowMs} ms`)
    }
    try {
      return await database.query(world.randomMs(200), select)
    } finally {
      for (const key of keys) this.#running.get(key)?.delete(signal)
    }
  }
}
