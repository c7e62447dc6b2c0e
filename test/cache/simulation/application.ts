// One simulated process of an application. It reads and writes rows through the real cache, using each of its write
// methods, and records in the history which version later reads must return.
import type { CacheBackend } from '../../../src/cache/backend/contract.js'
import type { Cache, CacheEvent, Namespace, NamespaceOptions } from '../../../src/cache/index.js'
import { type Environment, SimulatedProcess } from './environment.js'
import type { History } from './history.js'
import type { Library } from './library.js'

export const WRITE_TIMEOUT_MS = 2_000
/** How long after a write other processes may return the stale value with 'eventual'. */
const EVENTUAL_STALE_MS = 800
const KEYS = [1, 2]
const DATABASE_ERROR = new Error('the database failed')

/** A 'late commit' is an update that throws but commits afterwards. A 'silent' write invalidates nothing. */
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
  readonly #context: ApplicationContext
  readonly #cache: Cache
  readonly #rows: Namespace<number, number | undefined>
  /** Callbacks that run when the store has received the delayed invalidations. Undefined while the store is up. */
  #storeUpCallbacks: (() => void)[] | undefined
  #delayedInvalidations = 0
  /** Each call of `set` passes an index of this array as its value, and `save` puts the committed version there. */
  readonly #savedVersions: number[] = []

  constructor(context: ApplicationContext) {
    const { library, env, store, options } = context
    this.#context = context
    this.process = new SimulatedProcess(env)

    this.#cache = library.createCache({
      store: this.process.connect(store),
      clock: this.process,
      random: env.random,
      onEvent: (event) => this.#onEvent(event),
    })

    this.#rows = this.#cache.namespace<number, number>('rows', {
      ...options,
      loadTimeoutMs: 1_500,
      loadMany: (keys) => this.#query(keys),
      version: (version) => version,
      save: async (key, callIndex) => {
        this.#savedVersions[callIndex] = await this.#commit(key)
        return this.#savedVersions[callIndex]
      },
    })
  }

  async read(): Promise<void> {
    const { env, history } = this.#context
    const singleKey = env.pick(KEYS)
    const keys = env.chance(0.3) ? KEYS : [singleKey]
    const checks = keys.map((key) => history.beginRead(this.process, key))

    try {
      const versions = keys === KEYS ? await this.#rows.getMany(keys) : [await this.#rows.get(singleKey)]
      for (const [i, check] of checks.entries()) check(versions[i])
    } catch (error) {
      this.#recordIfUnexpected(error, 'LOAD_TIMEOUT')
    }
  }

  async write(kind: WriteKind): Promise<void> {
    const { env, history, options } = this.#context
    const key = env.pick(KEYS)
    const delayedBefore = this.#delayedInvalidations

    try {
      const version = await this.#write(kind, key)
      if (kind === 'silent') return

      history.requireVersion(0, { key, version, onlyProcess: this.process, reason: `its own ${kind} had returned` })
      const requireInAllProcesses = (afterMs: number) =>
        history.requireVersion(afterMs, { key, version, reason: `${kind} had returned` })

      const wasDelivered = delayedBefore === this.#delayedInvalidations
      if (wasDelivered) requireInAllProcesses(options.consistency === 'eventual' ? EVENTUAL_STALE_MS : 0)
      else this.#storeUpCallbacks?.push(() => requireInAllProcesses(EVENTUAL_STALE_MS))
    } catch (error) {
      this.#recordIfUnexpected(error, options.consistency === 'strong' ? 'STORE_ERROR' : 'no code')
    }
  }

  async #write(kind: WriteKind, key: number): Promise<number> {
    if (kind === 'update') return this.#rows.update(key, () => this.#commitCheckingExclusion(key))
    if (kind === 'late commit') return this.#rows.update(key, () => this.#throwAndCommitLater(key))
    if (kind === 'transaction') return this.#cache.transaction(() => this.#writeInTransaction(key))
    if (kind === 'set') {
      const callIndex = this.#savedVersions.push(0) - 1
      await this.#rows.set(key, callIndex)
      return this.#savedVersions[callIndex] as number
    }

    const version = await this.#commit(key)
    if (kind === 'invalidate') await this.#rows.invalidate(key)
    if (kind === 'tag') await this.#cache.invalidateTag(`tag of ${key}`)
    if (kind === 'clear') await this.#rows.clear()
    return version
  }

  async #writeInTransaction(key: number): Promise<number> {
    await this.#rows.get(key, () => Number.MAX_SAFE_INTEGER) // a row that only this transaction can see
    const startMs = this.#context.env.nowMs
    const invalidate = () => this.#rows.invalidate(key)
    await (this.#context.env.chance(0.5) ? invalidate() : this.#cache.transaction(invalidate))
    return this.#commit(key, startMs)
  }

  /** The database aborts a transaction that takes more than half of `writeTimeoutMs`, as the guide asks. */
  async #commit(key: number, startMs = this.#context.env.nowMs): Promise<number> {
    const { env, history, queryMs } = this.#context
    await this.process.wait(env.randomMs(queryMs))
    if (env.nowMs - startMs >= WRITE_TIMEOUT_MS / 2) throw DATABASE_ERROR
    const version = history.commit(key)
    await this.process.wait(env.randomMs(queryMs))
    return version
  }

  /** Records a violation if two strong writes of the key overlap. */
  async #commitCheckingExclusion(key: number): Promise<number> {
    const { env, history, lockedUntilMs, options } = this.#context
    if (options.consistency === 'strong' && (lockedUntilMs.get(key) ?? 0) > env.nowMs) {
      history.violations.push(`two writers: key ${key} at ${env.nowMs} ms`)
    }

    const untilMs = env.nowMs + WRITE_TIMEOUT_MS / 2
    lockedUntilMs.set(key, untilMs)
    return this.#commit(key).finally(() => lockedUntilMs.get(key) === untilMs && lockedUntilMs.delete(key))
  }

  #throwAndCommitLater(key: number): never {
    const { env, history } = this.#context
    env.clock.setTimer(env.randomMs(WRITE_TIMEOUT_MS / 3), () => history.commit(key))
    throw DATABASE_ERROR
  }

  async #query(keys: readonly number[]): Promise<(readonly [number, number])[]> {
    const { env, history, queryMs } = this.#context
    const rows = keys.map((key) => [key, history.version(key)] as const)
    await this.process.wait(env.randomMs(queryMs))
    if (env.chance(0.05)) throw DATABASE_ERROR
    return rows
  }

  #onEvent({ type }: CacheEvent): void {
    if (type === 'invalidation-delayed') this.#delayedInvalidations++
    if (type === 'store-down') this.#storeUpCallbacks = []
    if (type !== 'store-up') return
    for (const callback of this.#storeUpCallbacks ?? []) callback()
    this.#storeUpCallbacks = undefined
  }

  #recordIfUnexpected(error: unknown, allowedCode: string): void {
    if (error === DATABASE_ERROR || (error as { code?: string }).code === allowedCode) return
    this.#context.history.violations.push(`unexpected error: ${String(error)}`)
  }
}
