// Simulated clients of a quorum of memory stores. A test decides which nodes each client can reach, so that writes
// succeed on only some nodes and their records diverge.
import type { ClientOptions, LeaseStore, OperatorClient } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import { type Fault, faultyStore, seededRandom } from '../../src/testing/index.js'
import { Cluster } from './cluster.js'
import { DAY } from './health/observed-cluster.js'

/** A set of nodes is written as a string of their indexes. */
export const ALL_NODES = '01234'

/** The network between one client and the nodes. */
export interface Link {
  /** The nodes that respond to this client, such as `'02'` for the first and the third. */
  reachableNodes: string
  /** Runs before each write of a schedule's record, but not before its retries. The write waits for its result. */
  onWrite?: (() => unknown) | undefined
}

export class SplitQuorum extends Cluster {
  readonly nodes: readonly LeaseStore[]
  /** What happens to a request for an unreachable node. */
  outageFault: Fault = { dropBefore: true }
  /** Each request to a reachable node gets a random delay of up to this long. Most delays are short. */
  maxLagMs = 0
  /** How many writes of a schedule's record the quorum has refused. */
  refusedWrites = 0
  readonly #random = seededRandom(1)

  constructor(nodeCount: number) {
    super()
    this.nodes = Array.from({ length: nodeCount }, () => memoryStore({ clock: this.clock }))
  }

  startClient(options: Partial<ClientOptions> = {}): Link & { leases: OperatorClient } {
    const { clock } = this
    const link: Link = { reachableNodes: ALL_NODES }
    const faultForNode = (index: number): Fault =>
      link.reachableNodes.includes(String(index))
        ? { delayBeforeMs: this.#random.unit() ** 3 * this.maxLagMs }
        : this.outageFault
    const nodes = this.nodes.map((node, index) => faultyStore(node, { clock, faults: () => faultForNode(index) }))
    const quorum = quorumStore(nodes, { clock, random: this.#random })

    const seenClaims = new Set<string>()
    const acquire: LeaseStore['acquire'] = async (request, call) => {
      // A schedule stores each record in a ten-year lease. Any shorter acquire is not such a write.
      if (request.ttlMs < 365 * DAY) return quorum.acquire(request, call)

      const isFirstAttempt = !seenClaims.has(request.claim)
      seenClaims.add(request.claim)
      if (isFirstAttempt) await link.onWrite?.()

      const response = await quorum.acquire(request, call?.timeoutMs === undefined ? {} : { timeoutMs: call.timeoutMs })
      if (response.is === 'held') this.refusedWrites++
      return response
    }

    const { leases } = this.start({ store: { ...quorum, acquire }, ttlMs: 3_000, ...options })
    return Object.assign(link, { leases: leases as OperatorClient })
  }

  /** Lets the write that is about to be sent reach only these nodes, and then disconnects its client permanently. */
  disconnectAfterWrite(link: Link, reachableNodes: string): void {
    Object.assign(link, { reachableNodes, onWrite: undefined })
    this.clock.setTimer(1, () => (link.reachableNodes = ''))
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

  forceRevoke(key: string): Promise<unknown> {
    return this.advanceUntilSettled(this.startClient().leases.revoke(key, { force: true }))
  }

  /** The errors in `work-failed` events that tell the operator to run `holdfast revoke`. */
  get errorsAdvisingRevoke(): unknown[] {
    return this.events('work-failed').flatMap(({ cause }) => (/revoke/.test(String(cause)) ? [cause] : []))
  }
}
