// Simulated processes on a quorum of memory nodes. Each process reaches only the nodes that a test allows.
import type { ClientOptions, LeaseStore, OperatorClient } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import { type Fault, faultyStore, seededRandom } from '../../src/testing/index.js'
import { Cluster } from './cluster.js'
import { DAY } from './health/observed-cluster.js'

export const ALL_NODES = '01234'

export interface Link {
  /** The numbers of the nodes that respond, such as `'02'`. */
  reached: string
  /** Called before the first request of each write of a schedule's record. The write waits for it. */
  onWrite?: (() => unknown) | undefined
}

export class SplitQuorum extends Cluster {
  readonly nodes: readonly LeaseStore[]
  /** What happens to a request for a node that is out of reach. */
  outage: Fault = { dropBefore: true }
  lagMs = 0
  lostWrites = 0
  readonly #random = seededRandom(1)

  constructor(size: number) {
    super()
    this.nodes = Array.from({ length: size }, () => memoryStore({ clock: this.clock }))
  }

  startClient(options: Partial<ClientOptions> = {}): Link & { leases: OperatorClient } {
    const { clock } = this
    const link: Link = { reached: ALL_NODES }
    const faultOf = (index: number): Fault =>
      link.reached.includes(String(index)) ? { delayBeforeMs: this.#random.unit() ** 3 * this.lagMs } : this.outage
    const nodes = this.nodes.map((node, index) => faultyStore(node, { clock, faults: () => faultOf(index) }))
    const quorum = quorumStore(nodes, { clock, random: this.#random })
    const claims = new Set<string>()
    const acquire: LeaseStore['acquire'] = async (request, call) => {
      if (request.ttlMs < 365 * DAY) return quorum.acquire(request, call)
      const isFirst = !claims.has(request.claim)
      claims.add(request.claim)
      if (isFirst) await link.onWrite?.()
      const answer = await quorum.acquire(request, call?.timeoutMs === undefined ? {} : { timeoutMs: call.timeoutMs })
      if (answer.is === 'held') this.lostWrites++
      return answer
    }
    const { leases } = this.start({ store: { ...quorum, acquire }, ttlMs: 3_000, ...options })
    return Object.assign(link, { leases: leases as OperatorClient })
  }

  /** Lets the write that is about to be sent reach these nodes, and then cuts its process off for good. */
  disconnectAfterWrite(link: Link, reached: string): void {
    Object.assign(link, { reached, onWrite: undefined })
    this.clock.setTimer(1, () => (link.reached = ''))
  }

  /** Gives each node a version of its own of the record, as writes that failed halfway do. */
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

  /** The reported errors that advise a revocation. */
  get errorsAdvisingRevoke(): unknown[] {
    return this.events('work-failed').flatMap(({ cause }) => (/revoke/.test(String(cause)) ? [cause] : []))
  }
}
