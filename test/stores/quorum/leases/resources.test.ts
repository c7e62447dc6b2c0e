// The resources that the masters of a quorum hold for a long-running process.
import { it } from 'vitest'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { RedisFixture } from '../../redis/harness.js'
import { resourcesOf } from '../../redis/resources.js'
import { expectBoundedResources } from '../../shared/resources.js'

const masters = [RedisFixture.forSuite(), RedisFixture.forSuite(), RedisFixture.forSuite()]

// A quorum subscribes to one channel for each awaited key, and unsubscribes after ten idle seconds.
it('after many keys and waits, each master of a quorum holds few connections, channels and scripts', async () => {
  await expectBoundedResources({
    open: async () =>
      quorumStore(await Promise.all(masters.map((master) => master.store())), { nodeTimeoutMs: 20_000 }),
    async count() {
      const counts: Record<string, number> = {}
      for (const { port } of masters) {
        for (const [name, n] of Object.entries(await resourcesOf(port))) counts[name] = Math.max(counts[name] ?? 0, n)
      }
      return counts
    },
  })
})
