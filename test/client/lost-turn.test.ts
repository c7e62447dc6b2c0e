// A waiter must announce a longer poll interval than it uses. Otherwise its turn ends while its next request travels.
import { expect, it } from 'vitest'
import { createClientFixture } from './fixture.js'

it('a waiter that misses every wake-up keeps its turn until its next request arrives (G8)', async () => {
  const { clock, memory, net, client } = createClientFixture()
  net.always('acquire', { delayBeforeMs: 50, delayAfterMs: 50 })
  net.dropWakeUps = true
  const options = { ttlMs: 60_000, waitMs: 30_000 }
  await clock.advanceUntil(client().acquire('k', options))
  const order: string[] = []
  const wait = (name: string) =>
    void client()
      .acquire('k', options)
      .then(() => order.push(name))

  wait('first') // its requests arrive at 50, 1,150 and 2,250 ms
  await clock.advance(1_050)
  wait('second') // its requests arrive at 1,100 and 2,200 ms
  await clock.advance(105)
  await memory.revoke('k', { force: true }) // at 1,155 ms it is the turn of the first
  await clock.advanceUntil(() => order.length > 0)
  expect(order).toEqual(['first'])
})
