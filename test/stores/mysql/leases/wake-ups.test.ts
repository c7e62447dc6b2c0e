// MySQL has no notifications, so the store wakes a waiter in two ways: directly after a release of its own, and by
// polling for the releases of other stores. Each test leaves only one of the two possible.
import { it } from 'vitest'
import type { MysqlStore } from '../../../../src/stores/mysql/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { acquireOrThrow, HOUR_MS, MysqlFixture, makeAcquireRequest, makeGrant, uniqueName } from '../harness.js'

const fixture = MysqlFixture.forSuite()

async function expectReleaseToWakeWaiter(holderStore: MysqlStore, waiterStore: MysqlStore): Promise<void> {
  const key = uniqueName()
  const token = await acquireOrThrow(holderStore, key, 'holder')
  await waiterStore.acquire(makeAcquireRequest(key, 'waiter', { queue: { pollMs: HOUR_MS } }))
  const wakeUps = waiterStore.watch(key, { claim: 'waiter', signal: new AbortController().signal })
  let isWoken = false
  void wakeUps[Symbol.asyncIterator]()
    .next()
    .then(({ done }) => {
      isWoken = !done
    })

  await holderStore.release(makeGrant(key, 'holder', token))

  await waitUntil('the wake-up', () => isWoken)
}

it('a release wakes a waiter of the same store without a poll', async () => {
  // The clock never advances, so the store never polls.
  const store = fixture.createStore({ clock: new VirtualClock() })

  await expectReleaseToWakeWaiter(store, store)
})

it('a release wakes a waiter of another store, which learns of it by polling', async () => {
  await expectReleaseToWakeWaiter(fixture.createStore(), fixture.createStore())
})
