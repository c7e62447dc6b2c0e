// A listing ends although the server goes on sending the keys of new writes.
import { expect, it, onTestFinished } from 'vitest'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { waitUntil } from '../../../servers/waiting.js'
import { countRequests, NatsFixture } from '../harness.js'

const ask = (key: string) => ({ key, claim: key, holder: 'h', ttlMs: 600_000 })

it('a listing that the server does not end stops a second after a key has arrived twice', async () => {
  const bench = await NatsFixture.start()
  onTestFinished(() => bench.close())
  const bucket = await bench.createBucket('busy')
  const writer = natsStore(bucket)
  await writer.acquire(ask('first'))
  const arrived: string[] = []
  // A watch of all keys behaves as `keys()` does after the server has miscounted.
  async function keys() {
    const entries = await bucket.watch({ key: '>' })
    async function* names() {
      for await (const { key } of entries) {
        yield key
        arrived.push(key)
      }
    }
    return Object.assign(names(), { stop: () => entries.stop() })
  }
  const clock = new VirtualClock()
  const listed = (async () => {
    const found: string[] = []
    for await (const { key } of natsStore({ ...countRequests(bucket).kv, keys }, { clock }).list()) found.push(key)
    return found
  })()
  await waitUntil('the existing key', () => arrived.length === 1)
  await writer.renew([ask('first')])
  await waitUntil('the repeated key', () => arrived.length === 2)
  await clock.advance(999)
  await writer.acquire(ask('second'))
  await waitUntil('the late key', () => arrived.length === 3)
  await clock.advance(1)
  expect(await listed).toEqual(['first', 'second'])
})
