// The resources that Redis holds for a long-running process.
import { it } from 'vitest'
import { expectBoundedResources } from '../../shared/resources.js'
import { RedisFixture } from '../harness.js'
import { countServerResources } from '../resources.js'

const bench = RedisFixture.forSuite()

it('after many keys and waits, Redis holds few connections, channels and scripts', async () => {
  await expectBoundedResources({
    createStore: () => bench.createStore(),
    countResources: () => countServerResources(bench.port),
  })
})
