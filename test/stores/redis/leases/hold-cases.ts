// Pitfalls of holding and releasing a lock: a renewal during the release, short and long outages, and work that throws.
// cases.test.ts runs each case with Holdfast, which must pass, and with a naive lock, which must fail with
// `naiveError`.

import { redisCli } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import { type CaseLease, expectEventually, expectThat, type ServerCase, settleWithin } from './case-fixture.js'

/** Returns why the lease was reported lost, or undefined if it is still held or was released. */
function getLossReason({ signal }: CaseLease): string | undefined {
  if (!signal.aborted) return undefined
  const { reason, message } = signal.reason as { reason?: string; message?: string }
  return reason === 'released' ? undefined : `${reason ?? message}`
}

export const holdCases: ServerCase[] = [
  {
    title: 'a release during a renewal is not reported as a loss, and no more renewals are sent',
    naiveError: /a released lease was reported lost/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      // A release that timed out would be followed by a withdrawal, which looks like a renewal in the statistics.
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 10_000 })
      const warmUpLease = await client.acquire('warm', { ttlMs: 600_000 })
      await warmUpLease.renew()
      await warmUpLease.release()
      const lease = await client.acquire('k', { ttlMs: 600_000, renewEveryMs: 500 })

      // The proxy holds back the reply to a renewal until the release has been called.
      proxy.hang('toClient')
      const bytesBeforeRenewal = proxy.counts.bytesToServer
      await expectEventually('no renewal was sent', () => proxy.counts.bytesToServer > bytesBeforeRenewal)
      const releasing = lease.release()
      proxy.heal()
      await releasing

      await redisCli(fixture.server.port, 'config', 'resetstat')
      await realSleep(1_500) // three renewal intervals
      const stats = await redisCli(fixture.server.port, 'info', 'commandstats')
      // Replies arrive in order, so after this round trip the client has received the reply to any renewal.
      await (await client.acquire('later')).release()

      expectThat(getLossReason(lease) === undefined, `a released lease was reported lost: ${getLossReason(lease)}`)
      expectThat(!/cmdstat_(evalsha|pexpire)/.test(stats), 'a renewal followed the release')
      expectThat(!(await fixture.inspect('k')).held, 'the key is still held')
    },
  },
  {
    title: 'an acquire that is aborted between its grant and the reply leaves the key free',
    naiveError: /the key stays locked, and is renewed, without a holder/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 5_000 })
      await (await client.acquire('warm', { ttlMs: 60_000 })).release()

      // The proxy holds back the reply until the server has granted the lease and the caller has aborted.
      proxy.hang('toClient')
      const controller = new AbortController()
      const acquiring = settleWithin(client.acquire('k', { ttlMs: 60_000, signal: controller.signal }), 30_000)
      await expectEventually('the acquire never arrived', async () => (await fixture.inspect('k')).held)
      controller.abort()
      await realSleep(50)
      proxy.heal()
      await acquiring

      await expectEventually(
        'the key stays locked, and is renewed, without a holder',
        async () => !(await fixture.inspect('k')).held,
        fixture.waitLimitMs,
      )
    },
  },
  {
    title: 'a release whose reply is lost does not fail, and frees the key',
    naiveError: /the release failed/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      const lease = await client.acquire('k', { ttlMs: 60_000, renewEveryMs: 500 })

      proxy.swallowReplies()
      const { error } = await settleWithin(lease.release())
      proxy.heal()

      expectThat(error === undefined, `the release failed: ${error}`)
      expectThat(getLossReason(lease) === undefined, `the release was reported as a loss: ${getLossReason(lease)}`)
      await expectEventually('the key is still held', async () => !(await fixture.inspect('k')).held)
    },
  },
  ...(['hangs', 'resets', 'loses replies'] as const).map(
    (fault): ServerCase => ({
      title: `a lease is kept when the network ${fault} for 2 s`,
      naiveError: /the lease was lost by a short outage/,
      async run(fixture) {
        const proxy = await fixture.startProxy()
        const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 500 })
        const lease = await client.acquire('k', { ttlMs: 60_000, renewEveryMs: 400 })

        if (fault === 'hangs') proxy.hang()
        else if (fault === 'loses replies') proxy.swallowReplies()
        else {
          proxy.refuse()
          proxy.cut()
        }
        // Timers fire in order, even after a stall. So a renewal begins in the first wait, and times out in the second.
        for (const ms of [500, 1_500]) await realSleep(ms)
        proxy.heal()

        await fixture.waitForRenewal('k', 'the lease was lost by a short outage')
        expectThat(lease.held && !lease.signal.aborted, 'the lease was lost by a short outage')
      },
    }),
  ),
  {
    title: 'in an outage longer than the TTL, the lease is lost at its deadline, and the next lease is renewed again',
    naiveError: /before its ttl was over/,
    async run(fixture) {
      const proxy = await fixture.startProxy()
      const client = await fixture.connect({ port: proxy.port, callTimeoutMs: 500 })
      const startedMs = performance.now()
      const lease = await client.acquire('k', { ttlMs: 6_000, renewEveryMs: 500 })

      proxy.hang()
      let abortCount = 0
      lease.signal.addEventListener('abort', () => abortCount++)
      await expectEventually('the loss was never reported', () => lease.signal.aborted)
      const lostAfterMs = Math.round(performance.now() - startedMs)
      // The deadline is a safety margin before the end of the TTL.
      expectThat(lostAfterMs > 5_000, `lost by an outage that lasted ${lostAfterMs} ms, before its ttl was over`)

      proxy.heal()
      const nextLease = await client.acquire('k', { ttlMs: 60_000, renewEveryMs: 500 })
      await fixture.waitForRenewal('k', 'the next lease of that key was not renewed')

      expectThat(abortCount === 1, `the loss was reported ${abortCount} times`)
      expectThat(!lease.held, 'the lost lease is reported as held')
      expectThat(nextLease.held, 'the next lease of that key was lost')
      expectThat(nextLease.token > lease.token, 'the token of the next lease is not higher')
    },
  },
  {
    title: "a holder whose lease has expired can neither renew nor release the next holder's lease",
    naiveError: /renewed the lease of the next/,
    async run(fixture) {
      const expiredLease = await (await fixture.connect()).acquire('k', { ttlMs: 500, renew: false })
      await expectEventually('the first lease never expired', async () => !(await fixture.inspect('k')).held)
      const nextLease = await (await fixture.connect()).acquire('k', { ttlMs: 600_000, renew: false })

      const beforeRenewal = await fixture.inspect('k')
      const { error } = await settleWithin(expiredLease.renew())
      const afterRenewal = await fixture.inspect('k')
      // The stale renewal must neither extend the next lease, nor shorten it to the first holder's 500 ms.
      expectThat(
        afterRenewal.remainingMs <= beforeRenewal.remainingMs && afterRenewal.remainingMs > 300_000,
        'the old holder renewed the lease of the next holder',
      )
      expectThat(
        (error as { code?: string } | undefined)?.code === 'LEASE_LOST',
        `the old holder did not detect its loss: ${error}`,
      )

      await settleWithin(expiredLease.release())
      expectThat((await fixture.inspect('k')).held, 'the old holder released the lease of the next holder')
      await nextLease.renew()
    },
  },
  {
    title: "if the lease is lost before the work returns, the error carries the work's return value",
    naiveError: /the value of the work is lost/,
    async run(fixture) {
      const client = await fixture.connect({ callTimeoutMs: 10_000 }) // Only the release's reply reveals the loss.

      const holding = client.hold('k', { ttlMs: 30_000 }, async () => {
        await redisCli(fixture.server.port, 'del', fixture.redisKey('k'))
        return 42
      })
      const { error } = await settleWithin(holding)

      const { outcome, reason } = (error ?? {}) as { outcome?: { value?: unknown }; reason?: string }
      expectThat(outcome?.value === 42, `the value of the work is lost: ${error}`)
      expectThat(reason !== undefined, 'the error does not say how the lease was lost')
    },
  },
  {
    title: 'if the work throws while the server is down, the caller gets that error long before the TTL expires',
    naiveError: /the caller got another error/,
    async run(fixture) {
      const client = await fixture.connect({ callTimeoutMs: 1_000 })
      const workError = new Error('mine')

      const holding = client.hold('k', { ttlMs: 600_000, waitMs: 30_000 }, async () => {
        await fixture.server.kill()
        throw workError
      })
      const { error } = await settleWithin(holding)

      expectThat(error === workError, `the caller got another error: ${error}`)
    },
  },
  {
    title: 'releasing a lease a second time does not throw',
    naiveError: /the second release threw/,
    async run(fixture) {
      const lease = await (await fixture.connect()).acquire('k')
      await lease.release()

      const { error } = await settleWithin(lease.release())

      expectThat(error === undefined, `the second release threw: ${error}`)
    },
  },
]
