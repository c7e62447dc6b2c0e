// The resources that the masters of a quorum hold for a long-running process.
import { it } from 'vitest'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { RedisFixture } from '../../redis/harness.js'
import { countServerResources } from '../../redis/resources.js'
import { expectBoundedResources } from '../../shared/resources.js'

const masters = [RedisFixture.forSuite(), RedisFixture.forSuite(), RedisFixture.forSuite()]

// A quorum subscribes to one channel for each awaited key, and unsubscribes after ten idle seconds.
it('after many keys and waits, each master of a quorum holds few connections, channels and scripts', async () => {
  await expectBoundedResources({
    createStore: async () =>
      quorumStore(await Promise.all(masters.map((master) => master.createStore())), { nodeTimeoutMs: 20_000 }),
    async countResources() {
      const counts: Record<string, number> = {}
      for (const { port } of masters) {
        for (const [name, n] of Object.entries(await countServerResources(port)))
          counts[name] = Math.max(counts[name] ?? 0, n)
      }
      return counts
    },
  })
})
