// Builds the store of a simulation run. The scenario chooses one of three kinds. The first is a single server that
// expires leases by its own clock. The second is a single server that only keeps versioned records, so the clients must
// decide when a lease has expired. The third is a quorum of servers whose clocks are far apart. Each server has its own
// simulated network.
import { mixedHash } from '../../core/hash.js'
import type { Grant, LeaseRecord, LeaseStore } from '../../protocol/contract.js'
import { kubernetesStore } from '../../stores/kubernetes/leases/store.js'
import { memoryCapabilities } from '../../stores/memory/leases/store.js'
import { quorumStore } from '../../stores/quorum/leases/store.js'
import { majorityOf } from '../../stores/quorum/leases/vote.js'
import { createVersionedStore } from '../../stores/shared/versioned/store.js'
import { seededRandom } from '../random.js'
import type { EventQueue } from './event-queue.js'
import type { Fact, History } from './history.js'
import { type NetworkFaults, SimulatedNetwork } from './network.js'
import type { PlannedFault } from './plan.js'
import type { SimulatedProcess } from './process.js'
import { RandomStream } from './random-stream.js'
import type { Scenario } from './scenarios.js'
import { SimulatedServer } from './server.js'

/** One server and its network. `node` is its index in a quorum. */
export interface StoreNode {
  readonly server: SimulatedServer
  readonly network: SimulatedNetwork
  readonly node: number | undefined
}

/** The largest difference between the clocks of two nodes. */
const APART_MS = 12 * 3_600_000

/** The default for the quorum's `nodeTimeoutMs`. A node answers within this time unless a fault occurs. */
const NODE_TIMEOUT_MS = 150

export class SimulatedStores {
  readonly all: readonly StoreNode[]
  readonly decides: History['decides']
  /** In a quorum, the speed of each node's clock. */
  readonly clockRates: readonly number[] | undefined
  readonly #seed: string
  readonly #scenario: Scenario

  constructor(schedule: EventQueue, scenario: Scenario, seed: string, record: (fact: Fact) => void) {
    this.#seed = seed
    this.#scenario = scenario
    const { nodes, nodeDrift, observed, successors } = scenario
    this.decides = observed ? 'observers' : nodes === 1 ? 'store' : 'majority'
    if (nodes === 1) {
      const server = new SimulatedServer(schedule, record, successors)
      this.all = [{ server, network: new SimulatedNetwork(schedule, server, seed, record), node: undefined }]
      return
    }
    const draws = new RandomStream(seed, 'nodes')
    const clocks = Array.from({ length: nodes }, () => ({
      aheadMs: draws.integerBetween(0, APART_MS),
      rate: 1 + draws.between(-nodeDrift, nodeDrift),
    }))
    this.clockRates = clocks.map(({ rate }) => rate)
    this.all = clocks.map((clock, node) => {
      const server = new SimulatedServer(schedule, record, successors, node, clock)
      return { server, network: new SimulatedNetwork(schedule, server, seed, record, ` node ${node}`), node }
    })
  }

  /** The store as one process sees it. */
  storeFor(process: SimulatedProcess, onRenewal: (key: string, claim: string) => void): LeaseStore {
    const [only] = this.all
    if (only !== undefined && this.decides === 'observers') return this.#observed(only.network, process, onRenewal)
    if (only !== undefined && this.clockRates === undefined) return only.network.storeFor(process, onRenewal)
    const nodes = this.all.map(({ network }) => network.storeFor(process, () => {}))
    const quorum = quorumStore(nodes, {
      clock: process.clock,
      random: seededRandom(mixedHash(`${this.#seed} ${process.name} quorum`)),
      nodeTimeoutMs: this.#scenario.nodeTimeoutMs ?? NODE_TIMEOUT_MS,
      waitAfterLossMs: this.#scenario.waitAfterLossMs,
    })
    return reportingRenewals(quorum, onRenewal)
  }

  #observed(
    network: SimulatedNetwork,
    process: SimulatedProcess,
    onRenewal: (key: string, claim: string) => void,
  ): LeaseStore {
    const random = seededRandom(mixedHash(`${this.#seed} ${process.name} observed`))
    if (this.#scenario.kubernetes) {
      const { clock } = process
      return reportingRenewals(
        kubernetesStore(network.leasesFor(process), { namespace: 'simulated', clock, random }),
        onRenewal,
      )
    }
    const store = createVersionedStore({
      name: 'observed',
      capabilities: {
        ...memoryCapabilities,
        clock: 'observed',
        tokens: 'sequence',
        fair: false,
        limit: false,
        tokenFloor: false,
      },
      records: network.recordsFor(process),
      clock: process.clock,
      random,
    })
    return reportingRenewals(store, onRenewal)
  }

  /** Sends a holder's write to the simulated resource that the leases protect. The first server hosts that resource. */
  write(process: SimulatedProcess, register: 'plain' | 'fenced', grant: Grant): void {
    this.all[0]?.network.write(process, register, grant)
  }

  set networkFaults(weather: NetworkFaults) {
    for (const { network } of this.all) network.faults = weather
  }

  /** Hangs or stops a minority of the nodes until `untilMs`, if the scenario asks for it. */
  takeDownMinority(slots: number, untilMs: number): void {
    if (this.#scenario.minorityDown !== true) return
    const draws = new RandomStream(this.#seed, 'minority')
    // Take down the last nodes. The first node must stay up, because it also hosts the resource that holders write to.
    for (const { server, network } of this.all.slice(
      -draws.integerBetween(1, this.all.length - majorityOf(this.all.length)),
    )) {
      if (draws.chance(0.3)) server.isUp = false
      else for (let slot = 0; slot < slots; slot++) network.partitions.set(slot, { untilMs, vanish: false })
    }
  }

  /** Ends all faults. */
  heal(): void {
    this.networkFaults = this.#scenario.healed
    for (const { server, network } of this.all) {
      network.partitions.clear()
      server.isUp = true
      server.clockOffsetMs = 0
    }
  }

  /** Picks the server that a fault affects. The same fault always gets the same server. */
  pickNodeForFault(fault: PlannedFault): StoreNode {
    return new RandomStream(this.#seed, fault.name, 'node').pick(this.all)
  }

  /** Picks the servers whose networks a fault affects: either one server or all of them. */
  pickNodesForNetworkFault(fault: PlannedFault): readonly StoreNode[] {
    return new RandomStream(this.#seed, fault.name, 'ways').chance(0.4) ? this.all : [this.pickNodeForFault(fault)]
  }

  /** Returns the record of the key's current holder. In a quorum, a majority of the nodes must agree on the holder. */
  async findHeldRecord(key: string): Promise<LeaseRecord | undefined> {
    const records = await Promise.all(this.all.map(({ server }) => server.store.inspect(key)))
    const held = records.filter((record) => record?.state === 'held')
    const holders = held.find(
      (record) => held.filter((other) => other?.claim === record?.claim).length >= majorityOf(this.all.length),
    )
    return holders ?? undefined
  }

  /** Counts the claims in the key's queues. */
  async countWaiters(key: string): Promise<number> {
    const records = await Promise.all(this.all.map(({ server }) => server.store.inspect(key)))
    return records.reduce((sum, record) => sum + (record?.waiters.length ?? 0), 0)
  }
}

/** Wraps a store so that each renewal is reported before it is sent. */
const reportingRenewals = (store: LeaseStore, report: (key: string, claim: string) => void): LeaseStore => ({
  ...store,
  renew(requests, call) {
    for (const { key, claim } of requests) report(key, claim)
    return store.renew(requests, call)
  },
})
