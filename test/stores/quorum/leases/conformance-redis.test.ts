// The conformance suite on quorums of real Redis masters, without the cases that need a queue.
import { afterAll, beforeAll, describe, vi } from 'vitest'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { pass } from '../../../servers/redis.js'
import { conformanceOnServer } from '../../../testing/conformance/on-server.js'
import { ownConformance } from '../../../testing/conformance/renewed-ttl.js'
import { type Connected, clientKind, clientKinds } from '../../redis/clients.js'
import { connectAll, Masters } from '../masters.js'

vi.setConfig({ maxConcurrency: 40 })

/** The suite of the Redis store covers each client, and the other tests of quorums have five masters. */
const soakKinds = process.env.HOLDFAST_SOAK === '1' ? clientKinds : []
const quorums = [[3, clientKind('node-redis 6')] as const, ...soakKinds.map((kind) => [5, kind] as const)]

/**
 * Loads the scripts in advance. The first call of a script is sent twice, and a later call can overtake it. That node
 * then lags, and a case that expects `held` could get `ended`. test/quorum covers lagging nodes.
 */
async function warmed(store: LeaseStore): Promise<void> {
  const grant = { key: 'k', claim: 'a', holder: 'a', token: 1 }
  await store.acquire({ ...grant, ttlMs: 1_000 })
  await store.renew([{ ...grant, ttlMs: 1_000 }])
  await store.release(grant)
  await store.withdraw('k', 'b')
}

for (const [count, kind] of quorums) {
  describe(`${count} masters, ${kind.name}`, () => {
    let masters: Masters
    let connected: Connected[] = []
    let cases = 0
    beforeAll(async () => {
      masters = await Masters.start(count)
      connected = await connectAll(kind, masters.ports)
      await Promise.all(connected.map(({ client }) => warmed(redisStore(client, { prefix: 'warm:' }))))
    })
    afterAll(async () => {
      await Promise.all(connected.map(({ close }) => close()))
      await masters?.stop()
    })
    conformanceOnServer({
      name: `quorum of ${count} Redis masters`,
      create() {
        const prefix = `case ${cases++}:` // cases run side by side, and pruning is for all keys of a store
        const open = () => connected.map(({ client }) => redisStore(client, { prefix }))
        const nodes = open()
        const prune = () => Promise.all(nodes.map((node) => node.prune({ olderThanMs: 0 })))
        // No case is about a node that is slow, and forty at a time on a busy machine make any node slow.
        const quorum = (of: typeof nodes) => quorumStore(of, { nodeTimeoutMs: 20_000 })
        return { store: quorum(nodes), open: () => quorum(open()), passMs: pass, ttlMs: 4_000, prune }
      },
      cases: ownConformance.filter(({ needs = [] }) => !needs.includes('fair')),
      complete: true,
    })
  })
}
