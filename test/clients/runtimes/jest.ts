// A user's test under Jest, whose modules have globals of their own. The package check appends an import of every entry.
import { expect, it } from '@jest/globals'
import { createLeases, LeaseHeldError } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { fingerprintOf, once } from 'holdfast/idempotency'
import { memoryRecords, memoryStore } from 'holdfast/memory'

it('a lock refuses a second holder', async () => {
  const leases = createLeases({ store: memoryStore() })
  await leases.hold('report', () => expect(leases.acquire('report', { waitMs: 0 })).rejects.toThrow(LeaseHeldError))
  await leases.close()
})

// structuredClone makes objects with the prototypes of Node, not those of the test.
const order = () => structuredClone({ items: [{ cents: 350 }] })

it('the cache loads a value once', async () => {
  const cache = createCache()
  const orders = cache.namespace('orders')
  await orders.get(1, async () => order())
  expect(await orders.get(1, async () => 'loaded again')).toEqual({ items: [{ cents: 350 }] })
  await cache.close()
})

it('once replays a result', async () => {
  const records = memoryRecords()
  const options = { key: 'order-1', fingerprint: fingerprintOf(order()) }
  await once(records, options, order)
  expect(await once(records, options, () => 'ran again')).toEqual({ items: [{ cents: 350 }] })
})
