// On an unresponsive connection, the timeouts of records and of the cache advise redisConnection.
import { Redis } from 'ioredis'
import { expect, it, onTestFinished } from 'vitest'
import { messageOf } from '../../../../src/core/causes.js'
import { once } from '../../../../src/idempotency/index.js'
import { redisCacheStore, redisRecords } from '../../../../src/stores/redis/index.js'
import { openCache } from '../../../cache/helpers.js'
import { RedisPrimaryEndpoint } from '../../../servers/redis-address.js'

async function silentClient(): Promise<Redis> {
  const address = await RedisPrimaryEndpoint.start()
  const client = new Redis(address.url).on('error', () => {})
  onTestFinished(async () => {
    client.disconnect()
    await address.stop()
  })
  await client.ping()
  address.silence()
  return client
}

it('the timeout of once names redisConnection', async () => {
  const records = redisRecords(await silentClient())
  const calling = once(records, { key: 'order', fingerprint: 'one', callTimeoutMs: 50 }, () => 1)
  await expect(calling).rejects.toThrow('redisConnection')
})

it("the cache's store-down event names redisConnection", async () => {
  const cache = openCache({ store: redisCacheStore(await silentClient()), storeTimeoutMs: 50 })
  expect(await cache.namespace('rows', { load: () => 1 }).get(1)).toBe(1)
  const causes = cache.events.flatMap((event) => (event.type === 'store-down' ? [messageOf(event.cause)] : []))
  expect(causes[0]).toMatch(/did not respond within 50 ms \(storeTimeoutMs\): .*redisConnection/)
})
