// Since Redis 7, a new user has no Pub/Sub channels unless its ACL names them. Such a user cannot send wake-ups.
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeGrant, RedisFixture, uniqueName } from '../harness.js'

const fixture = RedisFixture.forSuite()
beforeAll(() => redisCli(fixture.port, 'acl', 'setuser', 'app', 'on', '>secret', 'resetchannels', '~*', '+@all'))

async function createStoreWithoutChannels(kind: ClientKind) {
  const { client } = fixture.closeAfterSuite(
    await kind.standalone(fixture.port, { username: 'app', password: 'secret' }),
  )
  return fixture.closeAfterSuite(redisStore(client))
}

it.each(clientKinds)('with $name and no channels, a released lock goes to the waiter, which polls', async (kind) => {
  const store = await createStoreWithoutChannels(kind)
  const createClient = () => createLeases({ store, ttlMs: HOUR_MS })
  const [holder, waiter] = [createClient(), createClient()]
  onTestFinished(() => waiter.close({ drainMs: 0 }).catch(() => {}))
  const key = uniqueName()
  const lease = await holder.acquire(key)
  const waiting = waiter.hold(key, { waitMs: HOUR_MS }, () => 'done')
  await waitUntil('the waiter is queued', async () => (await store.inspect(key))?.waiters.length === 1)

  expect(await lease.release()).toEqual({ is: 'released' })
  expect(await waiting).toBe('done')
})

it('a user without channels can release a lock that another client watches from outside the queue', async () => {
  const store = await createStoreWithoutChannels(getClientKind('ioredis 6'))
  const key = uniqueName()
  await acquireOrThrow(store, key, 'holder')
  const watcher = await fixture.createStore()
  // The first wake-up arrives when the watch is in place.
  await watcher.watch(key, { claim: 'watcher', signal: new AbortController().signal })[Symbol.asyncIterator]().next()

  expect(await store.release(makeGrant(key, 'holder'))).toEqual({ is: 'released' })
})
