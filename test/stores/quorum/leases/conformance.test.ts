// @module-tag unit
// The conformance suite on quorums of one to five memory stores, in virtual time, without the cases that need a queue
// or a second handle.
import { describe, it } from 'vitest'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { runConformance, seededRandom, VirtualClock } from '../../../../src/testing/index.js'
import { extendedConformance } from '../../../testing/conformance/renewed-ttl.js'

for (const nodeCount of [1, 2, 3, 4, 5]) {
  runConformance({
    describe,
    it,
    name: `quorum of ${nodeCount}`,
    create() {
      const clock = new VirtualClock()
      const stores = Array.from({ length: nodeCount }, () => memoryStore({ clock }))
      return {
        // The suite allows for lagging nodes in a store named 'quorum'. No node lags here, so the store gets another
        // name, and has to meet the same expectations as all other stores.
        store: { ...quorumStore(stores, { clock, random: seededRandom(nodeCount) }), name: 'quorum in lockstep' },
        passMs: (ms) => clock.advance(ms),
        prune: () => stores.map((store) => store.prune({ olderThanMs: 0 })),
      }
    },
    cases: extendedConformance.filter(({ needs = [] }) => !needs.includes('open') && !needs.includes('fair')),
    complete: true,
  })
}
