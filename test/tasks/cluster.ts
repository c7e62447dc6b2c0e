// Simulated processes on one store, in virtual time. Each has its own clock and network, and can freeze or crash.
import {
  type ClientOptions,
  createLeases,
  type Lease,
  type LeaseClient,
  type LeaseEvent,
  type LeaseStore,
} from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { type FaultyStore, type FaultyStoreOptions, faultyStore, seededRandom } from '../../src/testing/index.js'
import { EventQueue } from '../../src/testing/simulation/event-queue.js'
import { SimulatedProcess } from '../../src/testing/simulation/process.js'
import { RandomStream } from '../../src/testing/simulation/random-stream.js'

/** The time of day at which every cluster starts. */
export const MIDNIGHT = Date.UTC(2026, 0, 1)

export interface Node {
  readonly name: string
  readonly process: SimulatedProcess
  readonly network: FaultyStore
  readonly leases: LeaseClient
}

type NodeOptions = Partial<ClientOptions> & Pick<FaultyStoreOptions, 'faults'> & { aheadMs?: number }

export class Cluster {
  readonly time = new EventQueue()
  readonly clock = this.#process(0).clock
  store: LeaseStore = memoryStore({ clock: this.clock })
  readonly #events: LeaseEvent[] = []
  readonly #create: typeof createLeases
  #started = 0

  /** Mutation tests pass the `createLeases` of a changed library. */
  constructor(create = createLeases) {
    this.#create = create
  }

  /** By default a request takes 1 ms to arrive, and so does its reply. */
  start({ aheadMs = 0, faults = () => ({ delayBeforeMs: 1, delayAfterMs: 1 }), ...options }: NodeOptions = {}): Node {
    const process = this.#process(++this.#started)
    process.stepWall(this.time.nowMs + aheadMs)
    const { clock, name } = process
    const network = faultyStore(this.store, { clock, faults })
    const { watch } = network
    // A frozen process gets its wake-ups later, and a dead one never.
    network.watch = async function* (...args) {
      for await (const _ of watch?.(...args) ?? []) yield await process.wait(1)
    }
    const leases = this.#create({
      store: network,
      clock,
      holder: name,
      random: seededRandom(this.#started),
      closeStore: false,
      onEvent: (event) => void this.#events.push(event),
      ...options,
    })
    return { name, process, network, leases }
  }

  events<Type extends LeaseEvent['type']>(type: Type): Extract<LeaseEvent, { type: Type }>[] {
    return this.#events.filter((event): event is Extract<LeaseEvent, { type: Type }> => event.type === type)
  }

  async advance(ms: number): Promise<void> {
    await this.time.runUntil(this.time.nowMs + ms)
  }

  /** Lets time pass until the condition holds, and returns how long that took. */
  async advanceUntil(condition: () => unknown, withinMs = 120_000): Promise<number> {
    const fromMs = this.time.nowMs
    if (await this.time.runUntil(fromMs + withinMs, () => Boolean(condition()))) return this.time.nowMs - fromMs
    throw new Error(`not within ${withinMs} ms: ${condition}`)
  }

  /** Lets time pass until the promise has settled. */
  async advanceUntilSettled<T>(promise: Promise<T>): Promise<T> {
    let settled = false
    void Promise.allSettled([promise]).then(() => (settled = true))
    await this.advanceUntil(() => settled)
    return promise
  }

  #process(number: number): SimulatedProcess {
    return new SimulatedProcess(
      this.time,
      0,
      number,
      { mono: 1, wall: 1, wallsDiffer: false },
      new RandomStream(number),
    )
  }
}

/** Work that lasts until its signal aborts. */
export function untilAborted({ signal }: Lease): Promise<unknown> {
  return new Promise((resolve) => (signal.aborted ? resolve(undefined) : signal.addEventListener('abort', resolve)))
}
