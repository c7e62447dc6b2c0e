// Pitfalls of acquiring a lock and of waiting for it: lost and late replies, lost wake-ups, and waiters that have left
// the queue. cases.test.ts runs each case with Holdfast and with a naive lock. The string in each check is its failure
// message, and `naiveError` names the check that the naive lock must fail.
import { redisCli } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import { expectEventually, expectThat, type ServerCase, settleWithin } from './case-fixture.js'

const isStoreError = (error: unknown) => (error as { code?: string } | undefined)?.code === 'STORE_ERROR'

// Several cases first acquire and release the key 'warm'. That connects the client and loads its scripts, so that the
// fault hits the acquire itself.
export const acquireCases: ServerCase[] = [
  {
    title: 'an acquire whose reply is lost fails with a store error, and does not report the key as held',
    naiveError: /an unknown outcome was reported as/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await client.acquire('warm')).release()

      proxy.swallowReplies()
      const { error } = await settleWithin(client.acquire('k', { ttlMs: 20_000, waitMs: 0 }))
      proxy.heal()

      expectThat(error !== undefined, 'granted without a reply')
      expectThat(isStoreError(error), `an unknown outcome was reported as "${error.message}"`)
    },
  },
  {
    title: 'if a caller gives up after a lost reply, the next client gets the key long before the TTL expires',
    naiveError: /the key stays locked without a holder until its TTL expires/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await client.acquire('warm')).release()

      // The server grants the lease, but the proxy discards the reply until the caller has given up.
      proxy.swallowReplies()
      await settleWithin(client.acquire('k', { ttlMs: 60_000, waitMs: 0 }))
      await expectEventually('the acquire never arrived', async () => (await fixture.inspect('k')).held)
      proxy.heal()

      const nextClient = await fixture.connect()
      const { error } = await settleWithin(nextClient.acquire('k', { waitMs: fixture.waitLimitMs }), 40_000)
      expectThat(error === undefined, `the key stays locked without a holder until its TTL expires: ${error}`)
    },
  },
  {
    title: 'an acquire that is retried after a lost reply recognizes its own lease',
    naiveError: /mistook its own lease for that of another/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await client.acquire('warm')).release()

      // The server grants the lease, but the proxy discards replies until the first attempt has timed out.
      proxy.swallowReplies()
      const acquire = settleWithin(client.acquire('k', { ttlMs: 60_000, waitMs: fixture.waitLimitMs }), 40_000)
      await expectEventually('the acquire never arrived', async () => (await fixture.inspect('k')).held)
      await realSleep(1_200) // longer than callTimeoutMs
      proxy.heal()

      const { error } = await acquire
      expectThat(error === undefined, `mistook its own lease for that of another: ${error}`)
    },
  },
  {
    title: "an abandoned acquire that is sent later from the driver's offline queue leaves the key free",
    naiveError: /the key was locked by an abandoned acquire/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      await (await client.acquire('warm')).release()

      // The driver queues the command while it is offline, and keeps it after the caller has given up.
      proxy.refuse()
      proxy.cut()
      const { error } = await settleWithin(client.acquire('k', { ttlMs: 60_000, waitMs: 300 }))
      expectThat(error !== undefined, 'granted by a server that cannot be reached')

      // Once another acquire succeeds, the driver has sent its queue. Each attempt uses a new key, because an acquire
      // that times out may have been applied.
      proxy.heal()
      let attemptCount = 0
      await expectEventually('the connection never came back', async () => {
        const { error: attemptError } = await settleWithin(client.acquire(`other ${++attemptCount}`, { waitMs: 0 }))
        return attemptError === undefined
      })

      await expectEventually(
        'the key was locked by an abandoned acquire',
        async () => !(await fixture.inspect('k')).held,
        fixture.waitLimitMs,
      )
    },
  },
  {
    title: "after a slow reply, the holder's remaining time does not exceed the TTL that is left on the server",
    naiveError: /counts \d+ ms more than the server/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 6_000 })
      await (await client.acquire('warm', { renew: false })).release()

      proxy.slow(1_500, 'toClient')
      const lease = await client.acquire('k', { ttlMs: 20_000, renew: false })

      const { remainingMs: serverRemainingMs } = await fixture.inspect('k')
      const excessMs = Math.round(lease.remainingMs - serverRemainingMs)
      expectThat(excessMs <= 0, `counts ${excessMs} ms more than the server`)
    },
  },
  {
    title: 'an acquire whose reply arrives after the TTL has expired fails with a store error',
    naiveError: /an expired lease was granted/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 9_000 })
      await (await client.acquire('warm', { renew: false })).release()

      // The server grants the lease immediately, and the proxy delays the reply for longer than the TTL.
      proxy.slow(1_400, 'toClient')
      const { error } = await settleWithin(client.acquire('k', { ttlMs: 1_000, waitMs: 0, renew: false }), 20_000)

      expectThat(error !== undefined, 'an expired lease was granted')
      expectThat(isStoreError(error), `a late reply was reported as "${error.message}"`)
    },
  },
  {
    title: 'waiters that timed out, were aborted or crashed do not block a free key',
    naiveError: /the key is free, and no client gets it/,
    async run(fixture) {
      const wait = 'in a queue'
      const lease = await (await fixture.connect()).acquire('k', { ttlMs: 60_000, wait })
      const client = await fixture.connect()
      const proxy = await fixture.startProxy()
      const crashingClient = await fixture.connect({ port: proxy.port })
      const controller = new AbortController()

      // Five waiters join the queue.
      const timedOutWaits = [1, 2, 3].map(() => settleWithin(client.acquire('k', { waitMs: 300, wait })))
      const abortedWait = settleWithin(client.acquire('k', { waitMs: 1_000, wait, signal: controller.signal }))
      const bytesBefore = proxy.counts.bytesToServer
      const crashedWait = settleWithin(crashingClient.acquire('k', { waitMs: 500, wait }), 30_000)
      await expectEventually(
        'the crashing client never sent its acquire',
        () => proxy.counts.bytesToServer > bytesBefore + 100,
      )

      // Three time out, one is aborted, and the last becomes unreachable, as if its machine had crashed.
      await Promise.all(timedOutWaits)
      controller.abort()
      await abortedWait
      proxy.hang()

      const nextClient = await fixture.connect()
      const nextWait = settleWithin(nextClient.acquire('k', { waitMs: fixture.waitLimitMs, wait }), 40_000)
      await lease.release()

      const { error } = await nextWait
      expectThat(error === undefined, `the key is free, and no client gets it: ${error}`)
      await crashedWait
    },
  },
  {
    title: 'a waiter does not miss a release that happens between its failed attempt and its subscription',
    naiveError: /went on sleeping after the release/,
    async run(fixture) {
      // The proxy holds the subscription back until the release has been published.
      const wakeUpProxy = await fixture.startProxy()
      wakeUpProxy.hang()
      const lease = await (await fixture.connect()).acquire('k', { ttlMs: 60_000 })
      const waiter = await fixture.connect({ listenPort: wakeUpProxy.port })
      const acquire = waiter.acquire('k', { waitMs: 50_000, wait: 'for a message' })
      await expectEventually('the waiter never subscribed', () => wakeUpProxy.counts.accepted > 0)

      await lease.release()
      wakeUpProxy.heal()

      await settleWithin(acquire, fixture.waitLimitMs, 'went on sleeping after the release')
    },
  },
  {
    title: "if a lease's record is deleted, so that its release publishes no wake-up, the waiter still gets the key",
    naiveError: /went on sleeping while the key was free/,
    async run(fixture) {
      const wakeUpProxy = await fixture.startProxy()
      const lease = await (await fixture.connect()).acquire('k', { ttlMs: 60_000 })
      const waiter = await fixture.connect({ listenPort: wakeUpProxy.port })
      const acquire = waiter.acquire('k', { waitMs: 50_000, wait: 'for a message' })
      await expectEventually('the waiter never subscribed', () => wakeUpProxy.counts.bytesToClient > 0)

      await redisCli(fixture.server.port, 'del', fixture.redisKey('k'))
      await settleWithin(lease.release())

      await settleWithin(acquire, fixture.waitLimitMs, 'went on sleeping while the key was free')
    },
  },
  {
    title: 'if the connection for wake-ups is down during the release, the waiter still gets the key',
    naiveError: /the message was lost, and the waiter sleeps/,
    async run(fixture) {
      const wakeUpProxy = await fixture.startProxy()
      const lease = await (await fixture.connect()).acquire('k', { ttlMs: 60_000 })
      const waiter = await fixture.connect({ listenPort: wakeUpProxy.port })
      const acquire = waiter.acquire('k', { waitMs: 50_000, wait: 'for a message' })
      await expectEventually('the waiter never subscribed', () => wakeUpProxy.counts.bytesToClient > 0)

      // The proxy also refuses reconnects until the release has been published, so that wake-up is lost.
      wakeUpProxy.refuse()
      wakeUpProxy.cut()
      await lease.release()
      wakeUpProxy.heal()

      await settleWithin(acquire, fixture.waitLimitMs, 'the message was lost, and the waiter sleeps')
    },
  },
  {
    title: 'a nested hold that is aborted while it waits for the second key leaves both keys free',
    naiveError: /the first of two keys stays locked/,
    async run(fixture) {
      const blockingLease = await (await fixture.connect()).acquire('b', { ttlMs: 60_000 })
      const client = await fixture.connect()
      const controller = new AbortController()
      const { signal } = controller
      const nestedHold = settleWithin(
        client.hold('a', { ttlMs: 60_000, signal }, () =>
          client.hold('b', { ttlMs: 60_000, waitMs: 30_000, signal }, () => {}),
        ),
        40_000,
      )
      await expectEventually('the first key was never acquired', async () => (await fixture.inspect('a')).held)

      controller.abort(new Error('enough'))

      await expectEventually(
        'the first of two keys stays locked',
        async () => !(await fixture.inspect('a')).held,
        fixture.waitLimitMs,
      )
      expectThat((await nestedHold).error?.message === 'enough', 'the reason of the abort was lost')

      await blockingLease.release()
      expectThat(!(await fixture.inspect('b')).held, 'the second key was granted to the aborted caller')
    },
  },
]
