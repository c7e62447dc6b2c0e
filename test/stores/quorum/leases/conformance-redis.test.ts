// The conformance suite on quorums of real Redis masters, without the cases that need a queue. In each case,
// one master lags at random.
import { afterAll, beforeAll, describe, vi } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import { type LeaseStore, systemClock } from '../../../../src/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { realSleep } from '../../../servers/waiting.js'
import { defineServerConformanceTests } from '../../../testing/conformance/on-server.js'
import { extendedConformance } from '../../../testing/conformance/renewed-ttl.js'
import { type ConnectedClient, clientKinds, getClientKind } from '../../redis/clients.js'
import { withRandomLag } from '../lag.js'
import { connectAll, Masters } from '../masters.js'

vi.setConfig({ maxConcurrency: 40 })

/** The suite of the Redis store covers each client, and the other tests of quorums have five masters. */
const soakKinds = process.env.HOLDFAST_SOAK === '1' ? clientKinds : []
const quorums = [[3, getClientKind('node-redis 6')] as const, ...soakKinds.map((kind) => [5, kind] as const)]

for (const [count, kind] of quorums) {
  describe(`${count} masters, ${kind.name}`, () => {
    let masters: Masters
    let connected: ConnectedClient[] = []
    let cases = 0
    beforeAll(async () => {
      masters = await Masters.start(count)
      connected = await connectAll(kind, masters.ports)
    })
    afterAll(async () => {
      await Promise.all(connected.map(({ close }) => close()))
      await masters?.stop()
    })
    defineServerConformanceTests({
      name: `quorum of ${count} Redis masters`,
      create() {
        const prefix = `case ${cases++}:` // cases run side by side, and pruning is for all keys of a store
        const open = () => connected.map(({ client }) => redisStore(client, { prefix }))
        const nodes = open()
        const prune = () => Promise.all(nodes.map((node) => node.prune({ olderThanMs: 0 })))
        const slow = Math.floor(systemRandom.unit() * count)
        const connect = (node: LeaseStore, index: number) =>
          index === slow ? withRandomLag(node, systemClock, systemRandom) : node
        // No case is about a node's timeout, and forty at a time on a busy machine make any node slow.
        const quorum = (of: typeof nodes) => quorumStore(of.map(connect), { nodeTimeoutMs: 20_000 })
        return { store: quorum(nodes), open: () => quorum(open()), passMs: realSleep, ttlMs: 4_000, prune }
      },
      cases: extendedConformance.filter(({ needs = [] }) => !needs.includes('fair')),
      complete: true,
    })
  })
}
