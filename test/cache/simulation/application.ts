// One simulated process of an application: it reads and writes rows through the real cache, in all the ways it offers.
import type { CacheBackend } from '../../../src/cache/backend/contract.js'
import type { Cache, CacheEvent, Namespace, NamespaceOptions } from '../../../src/cache/index.js'
import { type Environment, SimulatedProcess } from './environment.js'
import type { History } from './history.js'
import type { Library } from './library.js'

export const WRITE_TIMEOUT_MS = 2_000
/** How long after a write other processes may return the old value with 'eventual'. */
const EVENTUAL_MS = 800
const KEYS = [1, 2]
const DATABASE_ERROR = new Error('the database failed')

export type WriteKind = 'invalidate' | 'update' | 'transaction' | 'set' | 'tag' | 'clear' | 'late commit' | 'silent'

export interface ApplicationContext {
  readonly library: Library
  readonly env: Environment
  readonly history: History
  readonly store: CacheBackend
  readonly options: NamespaceOptions<number, number>
  readonly queryMs: number
  /** For each key, until when the running strong write can rely on its lock. */
  readonly lockedUntilMs: Map<number, number>
}

export class Application {
  readonly process: SimulatedProcess
  readonly #setting: ApplicationContext
  readonly #cache: Cache
  readonly #rows: Namespace<number, number | undefined>
  /** Runs when the store has received the delayed invalidations. Undefined while the store is up. */
  #whenUp: (() => void)[] | undefined
  #delays = 0
  /** The versions that the calls of `set` have saved, by the number that each passed as its value. */
  readonly #saved: number[] = []

  constructor(setting: ApplicationContext) {
    const { library, env: world, store, options } = setting
    this.#setting = setting
    this.process = new SimulatedProcess(world)
    this.#cache = library.createCache({
      store: this.process.connect(store),
      clock: this.process,
      random: world.random,
      onEvent: (event) => this.#onEvent(event),
    })
    this.#rows = this.#cache.namespace<number, number>('rows', {
      ...options,
      loadTimeoutMs: 1_500,
      loadMany: (keys) => this.#query(keys),
      version: (version) => version,
      save: async (key, call) => {
        this.#saved[call] = await this.#commit(key)
        return this.#saved[call]
      },
    })
  }

  async read(): Promise<void> {
    const { env: world, history } = this.#setting
    const key = world.pick(KEYS)
    const keys = world.chance(0.3) ? KEYS : [key]
    const checks = keys.map((one) => history.beginRead(this.process, one))
    try {
      const versions = keys === KEYS ? await this.#rows.getMany(keys) : [await this.#rows.get(key)]
      for (const [i, check] of checks.entries()) check(versions[i])
    } catch (error) {
      this.#expect(error, 'LOAD_TIMEOUT')
    }
  }

  async write(kind: WriteKind): Promise<void> {
    const { env: world, history, options } = this.#setting
    const key = world.pick(KEYS)
    const delays = this.#delays
    try {
      const version = await this.#write(kind, key)
      if (kind === 'silent') return
      history.requireVersion(0, { key, version, onlyProcess: this.process, reason: `its own ${kind} had returned` })
      const forAll = (afterMs: number) =>
        history.requireVersion(afterMs, { key, version, reason: `${kind} had returned` })
      if (delays === this.#delays) forAll(options.consistency === 'eventual' ? EVENTUAL_MS : 0)
      else this.#whenUp?.push(() => forAll(EVENTUAL_MS))
    } catch (error) {
      this.#expect(error, options.consistency === 'strong' ? 'STORE_ERROR' : 'no code')
    }
  }

  async #write(kind: WriteKind, key: number): Promise<number> {
    if (kind === 'update') return this.#rows.update(key, () => this.#commitAlone(key))
    if (kind === 'late commit') return this.#rows.update(key, () => this.#loseCommit(key))
    if (kind === 'transaction') return this.#cache.transaction(() => this.#transaction(key))
    if (kind === 'set') {
      const call = this.#saved.push(0) - 1
      await this.#rows.set(key, call)
      return this.#saved[call] as number
    }
    const version = await this.#commit(key)
    if (kind === 'invalidate') await this.#rows.invalidate(key)
    if (kind === 'tag') await this.#cache.invalidateTag(`tag of ${key}`)
    if (kind === 'clear') await this.#rows.clear()
    return version
  }

  async #transaction(key: number): Promise<number> {
    await this.#rows.get(key, () => Number.MAX_SAFE_INTEGER) // a row that only this transaction can see
    const startMs = this.#setting.env.nowMs
    const invalidate = () => this.#rows.invalidate(key)
    await (this.#setting.env.chance(0.5) ? invalidate() : this.#cache.transaction(invalidate))
    return this.#commit(key, startMs)
  }

  /** The database ends a transaction that takes more than half of `writeTimeoutMs`, as the guide asks. */
  async #commit(key: number, startMs = this.#setting.env.nowMs): Promise<number> {
    const { env: world, history, queryMs } = this.#setting
    await this.process.wait(world.randomMs(queryMs))
    if (world.nowMs - startMs >= WRITE_TIMEOUT_MS / 2) throw DATABASE_ERROR
    const version = history.commit(key)
    await this.process.wait(world.randomMs(queryMs))
    return version
  }

  async #commitAlone(key: number): Promise<number> {
    const { env: world, history, lockedUntilMs: locked, options } = this.#setting
    if (options.consistency === 'strong' && (locked.get(key) ?? 0) > world.nowMs) {
      history.violations.push(`two writers: key ${key} at ${world.nowMs} ms`)
    }
    const untilMs = world.nowMs + WRITE_TIMEOUT_MS / 2
    locked.set(key, untilMs)
    return this.#commit(key).finally(() => locked.get(key) === untilMs && locked.delete(key))
  }

  #loseCommit(key: number): never {
    const { env: world, history } = this.#setting
    world.clock.setTimer(world.randomMs(WRITE_TIMEOUT_MS / 3), () => history.commit(key))
    throw DATABASE_ERROR
  }

  async #query(keys: readonly number[]): Promise<(readonly [number, number])[]> {
    const { env: world, history, queryMs } = this.#setting
    const rows = keys.map((key) => [key, history.version(key)] as const)
    await this.process.wait(world.randomMs(queryMs))
    if (world.chance(0.05)) throw DATABASE_ERROR
    return rows
  }

  #onEvent({ type }: CacheEvent): void {
    if (type === 'invalidation-delayed') this.#delays++
    if (type === 'store-down') this.#whenUp = []
    if (type !== 'store-up') return
    for (const run of this.#whenUp ?? []) run()
    this.#whenUp = undefined
  }

  #expect(error: unknown, code: string): void {
    if (error === DATABASE_ERROR || (error as { code?: string }).code === code) return
    this.#setting.history.violations.push(`unexpected error: ${String(error)}`)
  }
}
