// A long-running process must not accumulate connections, channels or scripts on the Redis server.
import { it } from 'vitest'
import { expectBoundedResources } from '../../shared/resources.js'
import { RedisFixture } from '../harness.js'
import { countServerResources } from '../resources.js'

const fixture = RedisFixture.forSuite()

it('after many keys and waits, Redis holds few connections, channels and scripts', async () => {
  await expectBoundedResources({
    createStore: () => fixture.createStore(),
    countResources: () => countServerResources(fixture.port),
  })
})
