// If an entry is overwritten during a listing, the server can miscount and keep sending the keys of new writes. The
// store's listing must end anyway.
import { expect, it, onTestFinished } from 'vitest'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { waitUntil } from '../../../servers/waiting.js'
import { countRequests, NatsFixture } from '../harness.js'

const makeRequest = (key: string) => ({ key, claim: key, holder: 'h', ttlMs: 600_000 })

it('a listing that the server does not end stops a second after a key has arrived twice', async () => {
  const fixture = await NatsFixture.start()
  onTestFinished(() => fixture.close())
  const bucket = await fixture.createBucket('busy')
  const writer = natsStore(bucket)
  await writer.acquire(makeRequest('first'))

  const deliveredKeys: string[] = []
  // A watch of all keys behaves as `keys()` does after the server has miscounted.
  async function listKeysEndlessly() {
    const entries = await bucket.watch({ key: '>' })
    async function* deliverKeys() {
      for await (const { key } of entries) {
        yield key
        deliveredKeys.push(key)
      }
    }
    return Object.assign(deliverKeys(), { stop: () => entries.stop() })
  }

  const clock = new VirtualClock()
  const reader = natsStore({ ...countRequests(bucket).kv, keys: listKeysEndlessly }, { clock })
  const listing = (async () => {
    const listedKeys: string[] = []
    for await (const { key } of reader.list()) listedKeys.push(key)
    return listedKeys
  })()
  await waitUntil('the existing key', () => deliveredKeys.length === 1)

  await writer.renew([makeRequest('first')])
  await waitUntil('the repeated key', () => deliveredKeys.length === 2)

  // A key that arrives just before the second has passed must still be listed.
  await clock.advance(999)
  await writer.acquire(makeRequest('second'))
  await waitUntil('the late key', () => deliveredKeys.length === 3)
  await clock.advance(1)

  expect(await listing).toEqual(['first', 'second'])
})
