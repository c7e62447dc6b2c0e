// Simulated clients of a quorum of memory stores. A test decides which nodes each client can reach, so that writes
// succeed on only some nodes and their records diverge.
import type { LeaseStore, Leases } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import { type Fault, faultyStore, seededRandom } from '../../src/testing/index.js'
import { Cluster } from './cluster.js'

/** A set of nodes is written as a string of their indexes. */
export const ALL_NODES = '01234'

/** The network between one client and the nodes. */
export interface Link {
  /** The nodes that respond to this client, such as `'02'` for the first and the third. */
  reachableNodes: string
}

export class SplitQuorum extends Cluster {
  readonly nodes: readonly LeaseStore[]
  readonly #random = seededRandom(1)

  constructor(nodeCount: number) {
    super()
    this.nodes = Array.from({ length: nodeCount }, () => memoryStore({ clock: this.clock }))
  }

  startClient(): Link & { leases: Leases } {
    const { clock } = this
    const link: Link = { reachableNodes: ALL_NODES }
    const faultForNode = (index: number): Fault =>
      link.reachableNodes.includes(String(index)) ? {} : { dropBefore: true }
    const nodes = this.nodes.map((node, index) => faultyStore(node, { clock, faults: () => faultForNode(index) }))

    const { leases } = this.start({ store: quorumStore(nodes, { clock, random: this.#random }), ttlMs: 3_000 })
    return Object.assign(link, { leases: leases as Leases })
  }

  /** Gives each node a different version of the record, as a series of partial writes would. */
  async divergeRecord(key: string): Promise<void> {
    for (const [index, node] of this.nodes.entries()) {
      const record = await node.inspect(key)
      if (record === null) throw new Error(`node ${index} has no record of ${key}`)
      const { claim: replaces, holder, ttlMs, meta, token } = record
      await node.acquire({ key, claim: `left-${index}`, replaces, holder, ttlMs, meta, tokenFloor: token + 10 + index })
    }
  }
}
