// The surroundings of simulated caches: a store that loses data, processes that pause and crash, and a network that
// delays, reorders and drops packets. One seed determines every random choice, so a run can be repeated.
import type { CacheBackend, ClientConnectionState, MessageListener } from '../../../src/cache/backend/contract.js'
import type { Clock, Timer } from '../../../src/core/clock.js'
import type { Random } from '../../../src/core/random.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { seededRandom } from '../../../src/testing/random.js'
import type { Library } from './library.js'

/**
 * The fault that a run concentrates on. Some races show only in an otherwise healthy system, because any other fault
 * would also remove the stale value.
 */
export type FaultFocus = 'lost invalidations' | 'lost messages' | 'late epochs' | 'restart' | 'failover'

/** The virtual clock, the random numbers and the network conditions that all processes of a run share. */
export class Environment {
  readonly focus: FaultFocus | undefined
  readonly clock = new VirtualClock()
  readonly random: Random

  // The network conditions differ from run to run, because each race needs its own timing.
  readonly #usualLatencyMaxMs: number
  readonly messageLossRate: number
  readonly pauseAfterCallRate: number
  readonly #slowPacketRate: number

  constructor(seed: number, focus?: FaultFocus) {
    this.focus = focus
    this.random = seededRandom(seed)
    this.#usualLatencyMaxMs = this.pick([5, 40, 150])
    this.messageLossRate = focus ? 0.5 : this.pick([0, 0.3, 1])
    this.pauseAfterCallRate = focus ? 0 : this.pick([0, 0, 0.03])
    // The cache limits stale reads after a failover only on a network that responds within the timeout.
    this.#slowPacketRate = focus === 'failover' ? 0 : this.pick([0, 0.15])
  }

  get nowMs(): number {
    return this.clock.monoMs()
  }

  chance(probability: number): boolean {
    return this.random.unit() < probability
  }

  pick<Item>(items: readonly Item[]): Item {
    return items[Math.floor(this.random.unit() * items.length)] as Item
  }

  /** A duration that is mostly short, and sometimes near the maximum. */
  randomMs(maxMs: number): number {
    return Math.ceil(maxMs * this.random.unit() ** 3)
  }

  latencyMs(): number {
    return this.chance(this.#slowPacketRate) ? 450 - this.randomMs(400) : this.randomMs(this.#usualLatencyMaxMs)
  }

  wait(ms: number): Promise<void> {
    return new Promise((resolve) => this.clock.setTimer(ms, resolve))
  }
}

export interface FaultyStore extends CacheBackend {
  /** Loses a random entry, tag, ticket, epoch or counter, as Redis does when it evicts a key. */
  evict(): void
  /** Copies the current data to a server with a new history id, which serves as a snapshot or a promoted replica. */
  fork(): FaultyStore
  /** Goes back to the data of a fork, and breaks all connections. */
  restartFrom(snapshot: FaultyStore): void
}

export function createFaultyStore({ MemoryCacheStore, MemoryBudget }: Library, env: Environment): FaultyStore {
  // A store that has lost a counter starts a new one at a distant value.
  const newCounter = () => Math.floor(env.random.unit() * 2 ** 32) * 10_000
  let historyCount = 0

  class Store extends MemoryCacheStore {
    override readonly link = { breaks: 0, error: undefined }
    readonly #budget: InstanceType<typeof MemoryBudget>

    constructor(budget = new MemoryBudget(2 ** 30)) {
      super(env.clock, budget)
      this.#budget = budget
    }

    evict(): void {
      // Without a map, a counter is lost. A run with a focus loses only counters.
      const map = env.focus
        ? undefined
        : env.pick([this.texts, this.texts, this.tickets, this.epochs, undefined, undefined])
      if (map !== undefined) map.delete(env.pick([...map.keys()]))
      else if (env.chance(0.5)) this.tagCounter = newCounter()
      else this.sequence = newCounter()
    }

    fork(): Store {
      const fork = new Store()
      fork.restartFrom(this)
      return fork
    }

    restartFrom(snapshot: Store): void {
      for (const item of this.texts.values()) this.#budget.remove(item)
      for (const [name, stored] of snapshot.texts) {
        const item = { ...stored, onRemoved: () => this.texts.delete(name) }
        this.#budget.add(item)
        this.texts.set(name, item)
      }
      copyInto(this.tickets, snapshot.tickets)
      copyInto(this.epochs, snapshot.epochs)
      this.sequence = snapshot.sequence
      this.tagCounter = snapshot.tagCounter
      this.historyOfEpoch = snapshot.historyOfEpoch

      this.history = `history ${++historyCount}`
      // A real epoch is random, so it differs from those of all other servers.
      this.lastEpoch = 1_000 * historyCount
      this.link.breaks++
    }
  }

  return new Store()
}

function copyInto<Value>(target: Map<string, Value>, source: ReadonlyMap<string, Value>): void {
  target.clear()
  for (const [name, value] of source) target.set(name, value)
}

/** The clock and the connection of one process. While it is paused, its timers and replies wait. */
export class SimulatedProcess implements Clock {
  pausedUntilMs = 0
  disconnectedUntilMs = 0
  hasCrashed = false
  /** The new primary, once this process has connected to it. */
  newPrimary: CacheBackend | undefined
  readonly #env: Environment
  /** Each process has its own offset, because the clocks of different machines are not synchronized. */
  readonly #offsetMs: number
  readonly #callLossRate: number

  constructor(env: Environment) {
    this.#env = env
    this.#offsetMs = env.randomMs(1_000_000)
    this.#callLossRate = env.focus ? 0 : env.pick([0, 0, 0, 0, 0.4])
  }

  monoMs(): number {
    return this.#env.nowMs + this.#offsetMs
  }

  wallMs(): number {
    return this.#env.clock.wallMs() - this.#offsetMs
  }

  setTimer(delayMs: number, run: () => void): Timer {
    const { clock } = this.#env
    const fire = () => {
      const pausedMs = this.pausedUntilMs - this.#env.nowMs
      if (pausedMs > 0) timer = clock.setTimer(pausedMs, fire)
      else if (!this.hasCrashed) run()
    }
    let timer = clock.setTimer(delayMs, fire)
    return { cancel: () => timer.cancel(), keepAlive() {} }
  }

  wait(ms: number): Promise<void> {
    return new Promise((resolve) => this.setTimer(ms, resolve))
  }

  /** Returns the store behind this process's unreliable connection, which delays and loses calls and messages. */
  connect(store: CacheBackend): CacheBackend {
    const env = this.#env
    const subscribe = (listener: MessageListener) =>
      store.subscribe((...message) => {
        if (!env.chance(env.messageLossRate)) this.setTimer(env.latencyMs(), () => listener(...message))
      })
    const breaks = () => store.link.breaks + (this.newPrimary === undefined ? 0 : 1)
    const link: ClientConnectionState = {
      error: undefined,
      get breaks() {
        return breaks()
      },
    }

    return new Proxy(store, {
      get: (_, member: keyof CacheBackend) => {
        if (member === 'kind' || member === 'prefix' || member === 'isClustered' || member === 'silenceAdvice')
          return store[member]
        if (member === 'isClientClosed') return false
        if (member === 'link') return link
        if (member === 'subscribe') return subscribe

        return (...args: unknown[]) => {
          const server = this.newPrimary ?? store
          // The process pauses after it has requested the epochs, so they may be outdated when it reads the response.
          if (member === 'status' && env.focus === 'late epochs' && env.chance(0.1)) {
            this.pausedUntilMs = env.nowMs + 1_500
          }
          return member === 'invalidate' && env.focus === 'lost invalidations' && env.chance(0.6)
            ? Promise.reject(new Error('refused'))
            : this.#callOverNetwork(() => Reflect.apply(server[member], server, args))
        }
      },
    })
  }

  /** Sends a call over the network. On a broken connection the call may still take effect, and it fails or hangs. */
  async #callOverNetwork(operation: () => Promise<unknown>): Promise<unknown> {
    const env = this.#env
    if (env.chance(env.pauseAfterCallRate)) this.pausedUntilMs = env.nowMs + 2_500 - env.randomMs(2_000)
    await env.wait(env.latencyMs())

    const isBroken = env.nowMs < this.disconnectedUntilMs || env.chance(this.#callLossRate)
    const response = isBroken && env.chance(0.8) ? undefined : await operation()
    await this.wait(env.latencyMs())

    if (!isBroken) return response
    if (env.chance(0.2)) await new Promise(() => {})
    throw new Error('connection lost')
  }
}
