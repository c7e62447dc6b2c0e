// The surroundings of simulated caches: a store that loses data, processes that pause and crash, and a network that
// delays, reorders and drops. Everything follows from one seed.
import type { CacheBackend, ClientConnectionState, MessageListener } from '../../../src/cache/backend/contract.js'
import type { Clock, Timer } from '../../../src/core/clock.js'
import type { Random } from '../../../src/core/random.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { seededRandom } from '../../../src/testing/random.js'
import type { Library } from './library.js'

/** Some races need an otherwise healthy system, because any other fault would drop the old value too. */
export type FaultFocus = 'lost invalidations' | 'lost messages' | 'late epochs' | 'restart' | 'failover'

export class Environment {
  readonly focus: FaultFocus | undefined
  readonly clock = new VirtualClock()
  readonly random: Random
  /** These differ from run to run, because each race needs its own timing. */
  readonly #networkMs: number
  readonly messageLoss: number
  readonly pauseAfterCall: number
  readonly #slowPackets: number

  constructor(seed: number, focus?: FaultFocus) {
    this.focus = focus
    this.random = seededRandom(seed)
    this.#networkMs = this.pick([5, 40, 150])
    this.messageLoss = focus ? 0.5 : this.pick([0, 0.3, 1])
    this.pauseAfterCall = focus ? 0 : this.pick([0, 0, 0.03])
    // The window of a failover is stated for a network that answers within the timeout.
    this.#slowPackets = focus === 'failover' ? 0 : this.pick([0, 0.15])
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
    return this.chance(this.#slowPackets) ? 450 - this.randomMs(400) : this.randomMs(this.#networkMs)
  }

  wait(ms: number): Promise<void> {
    return new Promise((resolve) => this.clock.setTimer(ms, resolve))
  }
}

export interface FaultyStore extends CacheBackend {
  /** Loses one thing, as Redis does when it evicts a key. */
  evict(): void
  /** A server with the data of this moment and a history of its own: a snapshot, or a promoted replica. */
  fork(): FaultyStore
  /** Goes back to the data of a fork, and breaks all connections. */
  restartFrom(snapshot: FaultyStore): void
}

export function createFaultyStore({ MemoryCacheStore, MemoryBudget }: Library, world: Environment): FaultyStore {
  const newCounter = () => Math.floor(world.random.unit() * 2 ** 32) * 10_000
  let histories = 0
  class Store extends MemoryCacheStore {
    override readonly link = { breaks: 0, error: undefined }
    readonly #budget: InstanceType<typeof MemoryBudget>

    constructor(budget = new MemoryBudget(2 ** 30)) {
      super(world.clock, budget)
      this.#budget = budget
    }

    evict(): void {
      const map = world.focus
        ? undefined
        : world.pick([this.texts, this.texts, this.tickets, this.epochs, undefined, undefined])
      if (map !== undefined) map.delete(world.pick([...map.keys()]))
      else if (world.chance(0.5)) this.tagCounter = newCounter()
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
      this.history = `history ${++histories}`
      // A real epoch is random, so it differs from those of all other servers.
      this.lastEpoch = 1_000 * histories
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
  /** The new primary, once this process has moved there. */
  newPrimary: CacheBackend | undefined
  readonly #world: Environment
  /** The clocks of different machines have nothing in common. */
  readonly #offsetMs: number
  readonly #callLoss: number

  constructor(world: Environment) {
    this.#world = world
    this.#offsetMs = world.randomMs(1_000_000)
    this.#callLoss = world.focus ? 0 : world.pick([0, 0, 0, 0, 0.4])
  }

  monoMs(): number {
    return this.#world.nowMs + this.#offsetMs
  }

  wallMs(): number {
    return this.#world.clock.wallMs() - this.#offsetMs
  }

  setTimer(delayMs: number, run: () => void): Timer {
    const { clock } = this.#world
    const fire = () => {
      const pausedMs = this.pausedUntilMs - this.#world.nowMs
      if (pausedMs > 0) timer = clock.setTimer(pausedMs, fire)
      else if (!this.hasCrashed) run()
    }
    let timer = clock.setTimer(delayMs, fire)
    return { cancel: () => timer.cancel(), keepAlive() {} }
  }

  wait(ms: number): Promise<void> {
    return new Promise((resolve) => this.setTimer(ms, resolve))
  }

  /** The store as this process sees it. */
  connect(store: CacheBackend): CacheBackend {
    const world = this.#world
    const subscribe = (listener: MessageListener) =>
      store.subscribe((...message) => {
        if (!world.chance(world.messageLoss)) this.setTimer(world.latencyMs(), () => listener(...message))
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
          if (member === 'status' && world.focus === 'late epochs' && world.chance(0.1)) {
            this.pausedUntilMs = world.nowMs + 1_500
          }
          return member === 'invalidate' && world.focus === 'lost invalidations' && world.chance(0.6)
            ? Promise.reject(new Error('refused'))
            : this.#call(() => Reflect.apply(server[member], server, args))
        }
      },
    })
  }

  async #call(operation: () => Promise<unknown>): Promise<unknown> {
    const world = this.#world
    if (world.chance(world.pauseAfterCall)) this.pausedUntilMs = world.nowMs + 2_500 - world.randomMs(2_000)
    await world.wait(world.latencyMs())
    const isBroken = world.nowMs < this.disconnectedUntilMs || world.chance(this.#callLoss)
    const answer = isBroken && world.chance(0.8) ? undefined : await operation()
    await this.wait(world.latencyMs())
    if (!isBroken) return answer
    if (world.chance(0.2)) await new Promise(() => {})
    throw new Error('connection lost')
  }
}
