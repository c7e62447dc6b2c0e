// Pitfalls of holding and releasing a lock: renewals during the release, short and long outages, errors of the work.

import { redisCli } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import { type CaseLease, expectEventually, expectThat, type ServerCase, settleWithin } from './case-fixture.js'

/** The reason for which the lease was reported lost, if it was. */
function lossOf({ signal }: CaseLease): string | undefined {
  if (!signal.aborted) return undefined
  const { reason, message } = signal.reason as { reason?: string; message?: string }
  return reason === 'released' ? undefined : `${reason ?? message}`
}

export const holdCases: ServerCase[] = [
  {
    title: 'a release during a renewal is not reported as a loss, and no further renewal is sent',
    naiveError: /a released lease was reported lost/,
    async run(stage) {
      const proxy = await stage.startProxy()
      // A release that timed out would be followed by a withdrawal, which looks like a renewal in the statistics.
      const client = await stage.connect({ port: proxy.port, callTimeoutMs: 10_000 })
      const warm = await client.acquire('warm', { ttlMs: 600_000 })
      await warm.renew()
      await warm.release()
      const lease = await client.acquire('k', { ttlMs: 600_000, renewEveryMs: 500 })
      proxy.hang('toClient')
      const { bytesToServer } = proxy.counts
      await expectEventually('no renewal was sent', () => proxy.counts.bytesToServer > bytesToServer)
      const released = lease.release()
      proxy.heal()
      await released
      await redisCli(stage.server.port, 'config', 'resetstat')
      await realSleep(1_500) // three times as long as to the next renewal
      const stats = await redisCli(stage.server.port, 'info', 'commandstats')
      await (await client.acquire('later')).release() // these replies follow that of any renewal
      expectThat(lossOf(lease) === undefined, `a released lease was reported lost: ${lossOf(lease)}`)
      expectThat(!/cmdstat_(evalsha|pexpire)/.test(stats), 'a renewal followed the release')
      expectThat(!(await stage.inspect('k')).held, 'the key is still held')
    },
  },
  {
    title: 'an acquire that is aborted between its grant and the reply leaves the key free',
    naiveError: /the key stays locked, and is renewed, without a holder/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const client = await stage.connect({ port: proxy.port, callTimeoutMs: 5_000 })
      await (await client.acquire('warm', { ttlMs: 60_000 })).release()
      proxy.hang('toClient')
      const controller = new AbortController()
      const asked = settleWithin(client.acquire('k', { ttlMs: 60_000, signal: controller.signal }), 30_000)
      await expectEventually('the acquire never arrived', async () => (await stage.inspect('k')).held)
      controller.abort()
      await realSleep(50)
      proxy.heal()
      await asked
      await expectEventually(
        'the key stays locked, and is renewed, without a holder',
        async () => !(await stage.inspect('k')).held,
        stage.waitLimitMs,
      )
    },
  },
  {
    title: 'a release whose reply is lost does not fail, and frees the key',
    naiveError: /the release failed/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const client = await stage.connect({ port: proxy.port, callTimeoutMs: 1_000 })
      const lease = await client.acquire('k', { ttlMs: 60_000, renewEveryMs: 500 })
      proxy.swallowReplies()
      const { error } = await settleWithin(lease.release())
      proxy.heal()
      expectThat(error === undefined, `the release failed: ${error}`)
      expectThat(lossOf(lease) === undefined, `it was reported as a loss: ${lossOf(lease)}`)
      await expectEventually('the key is still held', async () => !(await stage.inspect('k')).held)
    },
  },
  ...(['hangs', 'resets', 'loses replies'] as const).map(
    (what): ServerCase => ({
      title: `a lease is kept when the network ${what} for 2 s`,
      naiveError: /the lease was lost by a short outage/,
      async run(stage) {
        const proxy = await stage.startProxy()
        const client = await stage.connect({ port: proxy.port, callTimeoutMs: 500 })
        const lease = await client.acquire('k', { ttlMs: 60_000, renewEveryMs: 400 })
        if (what === 'hangs') proxy.hang()
        else if (what === 'loses replies') proxy.swallowReplies()
        else {
          proxy.refuse()
          proxy.cut()
        }
        // Timers fire in order, even after a stall. So a renewal begins in the first wait, and times out in the second.
        for (const ms of [500, 1_500]) await realSleep(ms)
        proxy.heal()
        await stage.waitForRenewal('k', 'the lease was lost by a short outage')
        expectThat(lease.held && !lease.signal.aborted, 'the lease was lost by a short outage')
      },
    }),
  ),
  {
    title: 'an outage longer than the ttl ends the lease at its deadline, and the next lease of that key is renewed',
    naiveError: /before its ttl was over/,
    async run(stage) {
      const proxy = await stage.startProxy()
      const client = await stage.connect({ port: proxy.port, callTimeoutMs: 500 })
      const startedMs = performance.now()
      const lease = await client.acquire('k', { ttlMs: 6_000, renewEveryMs: 500 })
      proxy.hang()
      let aborts = 0
      lease.signal.addEventListener('abort', () => aborts++)
      await expectEventually('the loss was never reported', () => lease.signal.aborted)
      const afterMs = Math.round(performance.now() - startedMs)
      expectThat(afterMs > 5_000, `lost by an outage that lasted ${afterMs} ms, before its ttl was over`)
      proxy.heal()
      const again = await client.acquire('k', { ttlMs: 60_000, renewEveryMs: 500 })
      await stage.waitForRenewal('k', 'the next lease of that key was not renewed')
      expectThat(aborts === 1 && !lease.held, `the loss was reported ${aborts} times`)
      expectThat(again.held, 'the next lease of that key was lost')
      expectThat(again.token > lease.token, 'its token did not rise')
    },
  },
  {
    title: 'a holder whose lease has expired can neither renew nor release the lease of the next',
    naiveError: /renewed the lease of the next/,
    async run(stage) {
      const late = await (await stage.connect()).acquire('k', { ttlMs: 500, renew: false })
      await expectEventually('it never expired', async () => !(await stage.inspect('k')).held)
      const next = await (await stage.connect()).acquire('k', { ttlMs: 600_000, renew: false })
      const before = await stage.inspect('k')
      const { error } = await settleWithin(late.renew())
      const after = await stage.inspect('k')
      expectThat(
        after.remainingMs <= before.remainingMs && after.remainingMs > 300_000,
        'renewed the lease of the next',
      )
      expectThat((error as { code?: string } | undefined)?.code === 'LEASE_LOST', `did not learn of its loss: ${error}`)
      await settleWithin(late.release())
      expectThat((await stage.inspect('k')).held, 'released the lease of the next')
      await next.renew()
    },
  },
  {
    title: 'when the lease is lost before the work returns, the error carries the value of the work',
    naiveError: /the value of the work is lost/,
    async run(stage) {
      const client = await stage.connect({ callTimeoutMs: 10_000 }) // Only the release's reply reveals the loss.
      const held = client.hold('k', { ttlMs: 30_000 }, async () => {
        await redisCli(stage.server.port, 'del', stage.redisKey('k'))
        return 42
      })
      const { error } = await settleWithin(held)
      const { outcome: carried, reason } = (error ?? {}) as { outcome?: { value?: unknown }; reason?: string }
      expectThat(carried?.value === 42, `the value of the work is lost: ${error}`)
      expectThat(reason !== undefined, 'the error does not say how the lease was lost')
    },
  },
  {
    title:
      'when the work throws while the server is down, its own error reaches the caller long before the ttl expires',
    naiveError: /the caller got another error/,
    async run(stage) {
      const client = await stage.connect({ callTimeoutMs: 1_000 })
      const mine = new Error('mine')
      const held = client.hold('k', { ttlMs: 600_000, waitMs: 30_000 }, async () => {
        await stage.server.kill()
        throw mine
      })
      const { error } = await settleWithin(held)
      expectThat(error === mine, `the caller got another error: ${error}`)
    },
  },
  {
    title: 'a second release is harmless',
    naiveError: /the second release threw/,
    async run(stage) {
      const lease = await (await stage.connect()).acquire('k')
      await lease.release()
      const { error } = await settleWithin(lease.release())
      expectThat(error === undefined, `the second release threw: ${error}`)
    },
  },
]
