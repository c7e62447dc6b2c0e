// Pitfalls of acquiring a lock and of waiting for it: lost and late replies, lost messages, waiters that have left the
// queue.

import { redisCli } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import { expectEventually, expectThat, type ServerCase, settleWithin } from './case-fixture.js'

const unclear = (error: unknown) => (error as { code?: string } | undefined)?.code === 'STORE_ERROR'

export const acquireCases: ServerCase[] = [
  {
    title: 'an acquire whose reply is lost has an unknown outcome, and is not reported as held by another',
    naiveError: /an unknown outcome was reported as/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const near = await stage.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await near.acquire('warm')).release()
      proxy.swallowReplies()
      const { error } = await settleWithin(near.acquire('k', { ttlMs: 20_000, waitMs: 0 }))
      proxy.heal()
      expectThat(error !== undefined, 'granted without an answer')
      expectThat(unclear(error), `an unknown outcome was reported as "${error.message}"`)
    },
  },
  {
    title:
      'when an acquire is given up and its reply is lost, the next client gets the key long before the ttl is over',
    naiveError: /the key stays locked without a holder until its ttl is over/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const near = await stage.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await near.acquire('warm')).release()
      proxy.swallowReplies()
      await settleWithin(near.acquire('k', { ttlMs: 60_000, waitMs: 0 }))
      await expectEventually('the acquire never arrived', async () => (await stage.inspect('k')).held)
      proxy.heal()
      const next = await settleWithin((await stage.connect()).acquire('k', { waitMs: stage.waitLimitMs }), 40_000)
      expectThat(next.error === undefined, `the key stays locked without a holder until its ttl is over: ${next.error}`)
    },
  },
  {
    title: 'an acquire that is repeated after a lost reply finds its own lease',
    naiveError: /mistook its own lease for that of another/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const near = await stage.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await near.acquire('warm')).release()
      proxy.swallowReplies()
      const asked = settleWithin(near.acquire('k', { ttlMs: 60_000, waitMs: stage.waitLimitMs }), 40_000)
      await expectEventually('the acquire never arrived', async () => (await stage.inspect('k')).held)
      await realSleep(1_200) // the timeout is over
      proxy.heal()
      const { error } = await asked
      expectThat(error === undefined, `mistook its own lease for that of another: ${error}`)
    },
  },
  {
    title: 'an acquire that was given up in the offline queue of the driver leaves the key free when it is sent later',
    naiveError: /the key was locked by an acquire that was given up/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const near = await stage.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await near.acquire('warm')).release()
      proxy.refuse()
      proxy.cut()
      const { error } = await settleWithin(near.acquire('k', { ttlMs: 60_000, waitMs: 300 }))
      expectThat(error !== undefined, 'granted by a server that cannot be reached')
      proxy.heal()
      let others = 0 // a key for each, since an acquire that times out may have been applied
      await expectEventually('the connection never came back', async () => {
        const { error: failed } = await settleWithin(near.acquire(`other ${++others}`, { waitMs: 0 }))
        return failed === undefined
      })
      await expectEventually(
        'the key was locked by an acquire that was given up',
        async () => !(await stage.inspect('k')).held,
        stage.waitLimitMs,
      )
    },
  },
  {
    title: 'after a slow reply the holder counts no more time than the server has left for it',
    naiveError: /counts \d+ ms more than the server/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const near = await stage.connect({ port: proxy.port, callTimeoutMs: 6_000 })
      await (await near.acquire('warm', { renew: false })).release()
      proxy.slow(1_500, 'toClient')
      const lease = await near.acquire('k', { ttlMs: 20_000, renew: false })
      const { remainingMs } = await stage.inspect('k')
      const more = Math.round(lease.remainingMs - remainingMs)
      expectThat(more <= 0, `counts ${more} ms more than the server`)
    },
  },
  {
    title: 'a reply that comes after the ttl is not a lease',
    naiveError: /an expired lease was granted/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const near = await stage.connect({ port: proxy.port, callTimeoutMs: 9_000 })
      await (await near.acquire('warm', { renew: false })).release()
      proxy.slow(1_400, 'toClient')
      const { error } = await settleWithin(near.acquire('k', { ttlMs: 1_000, waitMs: 0, renew: false }), 20_000)
      expectThat(error !== undefined, 'an expired lease was granted')
      expectThat(unclear(error), `a late reply was reported as "${error.message}"`)
    },
  },
  {
    title: 'waiters that gave up, were aborted or crashed do not block a free key',
    naiveError: /the key is free, and no client gets it/,
    async run(stage) {
      const wait = 'in a queue'
      const lease = await (await stage.connect()).acquire('k', { ttlMs: 60_000, wait })
      const others = await stage.connect()
      const proxy = await stage.startProxy()
      const dying = await stage.connect({ port: proxy.port })
      const controller = new AbortController()
      const waiters = [1, 2, 3].map(() => settleWithin(others.acquire('k', { waitMs: 300, wait })))
      const aborted = settleWithin(others.acquire('k', { waitMs: 1_000, wait, signal: controller.signal }))
      const before = proxy.counts.bytesToServer
      const dead = settleWithin(dying.acquire('k', { waitMs: 500, wait }), 30_000)
      await expectEventually('the client that crashes never asked', () => proxy.counts.bytesToServer > before + 100)
      await Promise.all(waiters)
      controller.abort()
      await aborted
      proxy.hang() // as when its machine has crashed
      const living = settleWithin((await stage.connect()).acquire('k', { waitMs: stage.waitLimitMs, wait }), 40_000)
      await lease.release()
      const { error } = await living
      expectThat(error === undefined, `the key is free, and no client gets it: ${error}`)
      await dead
    },
  },
  {
    title: 'a release between the failed attempt and the subscription is not missed',
    naiveError: /went on sleeping after the release/,
    async run(stage) {
      const messages = await stage.startProxy()
      messages.hang()
      const lease = await (await stage.connect()).acquire('k', { ttlMs: 60_000 })
      const client = await stage.connect({ listenPort: messages.port })
      const waiting = client.acquire('k', { waitMs: 50_000, wait: 'for a message' })
      await expectEventually('the waiter never subscribed', () => messages.counts.accepted > 0)
      await lease.release()
      messages.heal()
      await settleWithin(waiting, stage.waitLimitMs, 'went on sleeping after the release')
    },
  },
  {
    title:
      'when the record of a lease is deleted, and its release finds nothing to announce, the waiter still gets the key',
    naiveError: /went on sleeping while the key was free/,
    async run(stage) {
      const messages = await stage.startProxy()
      const lease = await (await stage.connect()).acquire('k', { ttlMs: 60_000 })
      const client = await stage.connect({ listenPort: messages.port })
      const waiting = client.acquire('k', { waitMs: 50_000, wait: 'for a message' })
      await expectEventually('the waiter never subscribed', () => messages.counts.bytesToClient > 0)
      await redisCli(stage.server.port, 'del', stage.redisKey('k'))
      await settleWithin(lease.release())
      await settleWithin(waiting, stage.waitLimitMs, 'went on sleeping while the key was free')
    },
  },
  {
    title: 'when the connection for wake-ups is cut during the release, the waiter still gets the key',
    naiveError: /the message was lost, and the waiter sleeps/,
    async run(stage) {
      const messages = await stage.startProxy()
      const lease = await (await stage.connect()).acquire('k', { ttlMs: 60_000 })
      const client = await stage.connect({ listenPort: messages.port })
      const waiting = client.acquire('k', { waitMs: 50_000, wait: 'for a message' })
      await expectEventually('the waiter never subscribed', () => messages.counts.bytesToClient > 0)
      messages.refuse()
      messages.cut()
      await lease.release()
      messages.heal()
      await settleWithin(waiting, stage.waitLimitMs, 'the message was lost, and the waiter sleeps')
    },
  },
  {
    title: 'a nested hold that is aborted while it waits for the second key leaves both keys free',
    naiveError: /the first of two keys stays locked/,
    async run(stage) {
      const other = await (await stage.connect()).acquire('b', { ttlMs: 60_000 })
      const client = await stage.connect()
      const controller = new AbortController()
      const { signal } = controller
      const both = settleWithin(
        client.hold('a', { ttlMs: 60_000, signal }, () =>
          client.hold('b', { ttlMs: 60_000, waitMs: 30_000, signal }, () => {}),
        ),
        40_000,
      )
      await expectEventually('the first was never taken', async () => (await stage.inspect('a')).held)
      controller.abort(new Error('enough'))
      await expectEventually(
        'the first of two keys stays locked',
        async () => !(await stage.inspect('a')).held,
        stage.waitLimitMs,
      )
      expectThat((await both).error?.message === 'enough', 'the reason of the abort was lost')
      await other.release()
      expectThat(!(await stage.inspect('b')).held, 'the second was taken by a caller that has left')
    },
  },
]
