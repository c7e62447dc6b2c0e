// A long-running process must not accumulate connections, channels or scripts on the masters of a quorum.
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
    // Reports each resource's highest count on any master.
    async countResources() {
      const highestCounts: Record<string, number> = {}
      for (const { port } of masters) {
        for (const [name, count] of Object.entries(await countServerResources(port)))
          highestCounts[name] = Math.max(highestCounts[name] ?? 0, count)
      }
      return highestCounts
    },
  })
})
