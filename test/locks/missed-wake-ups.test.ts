// A store with a queue reserves a free key for the first waiter, for as long as that waiter's announced poll interval.
// The client must announce a longer interval than it uses, or the reservation ends while its next request is in flight.
import { expect, it } from 'vitest'
import { createClientFixture } from './fixture.js'

it('a waiter that misses every wake-up keeps its turn until its next request arrives (G8)', async () => {
  const { clock, memory, net, client } = createClientFixture()
  net.always('acquire', { delayBeforeMs: 50, delayAfterMs: 50 })
  net.dropWakeUps = true
  const options = { ttlMs: 60_000, waitMs: 30_000 }
  await clock.advanceUntil(client().acquire('k', options))
  const grantOrder: string[] = []
  const startWaiter = (name: string) =>
    void client()
      .acquire('k', options)
      .then(() => grantOrder.push(name))

  startWaiter('first') // its requests arrive at 50, 1,150 and 2,250 ms
  await clock.advance(1_050)
  startWaiter('second') // its requests arrive at 1,100 and 2,200 ms
  await clock.advance(105)

  // The key becomes free at 1,155 ms. A reservation of only one second would end in time for the second waiter to win.
  await memory.revoke('k', { force: true })
  await clock.advanceUntil(() => grantOrder.length > 0)

  expect(grantOrder).toEqual(['first'])
})
