// The MongoDB store wakes a waiter in two ways: directly after a release of its own, and by polling for the releases of
// other stores. Each test leaves only one of the two possible.
import { it } from 'vitest'
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import { type MongodbStore, mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { acquireOrThrow, makeAcquireRequest, mongodbFixtureForSuite, uniqueName } from '../harness.js'

const fixture = mongodbFixtureForSuite()

function createStore(clock: Clock = systemClock): MongodbStore {
  const store = mongodbStore(fixture.db, { clock })
  fixture.defer(() => store.close())
  return store
}

async function expectReleaseToWakeWaiter(holderStore: MongodbStore, waiterStore: MongodbStore): Promise<void> {
  const key = uniqueName()
  const grant = await acquireOrThrow(holderStore, makeAcquireRequest(key))
  await waiterStore.acquire(makeAcquireRequest(key, { claim: 'waiter', queue: { pollMs: 600_000 } }))
  const wakeUps = waiterStore.watch(key, { claim: 'waiter', signal: new AbortController().signal })
  let isWoken = false
  void wakeUps[Symbol.asyncIterator]()
    .next()
    .then(({ done }) => {
      isWoken = !done
    })

  await holderStore.release(grant)

  await waitUntil('the wake-up', () => isWoken)
}

it('a release wakes a waiter of the same store without a poll', async () => {
  // The clock never advances, so the store never polls.
  const store = createStore(new VirtualClock())

  await expectReleaseToWakeWaiter(store, store)
})

it('a release wakes a waiter of another store, which learns of it by polling', async () => {
  await expectReleaseToWakeWaiter(createStore(), createStore())
})
