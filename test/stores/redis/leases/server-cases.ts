// Pitfalls that come from the server: it loses its scripts or its data, rejects writes as a replica, or puts keys into
// different slots. cases.test.ts runs each case with Holdfast, which must pass, and with a naive lock, which must fail
// with `naiveError`.

import { redisCli } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import { type ClusterCase, expectEventually, expectThat, type ServerCase, settleWithin } from './case-fixture.js'

export const clusterCases: ClusterCase[] = [
  {
    title: 'in a Cluster, a lock with a queue works with any key',
    naiveError: /CROSSSLOT/,
    async run(client) {
      // Braces in a key can form a hash tag, which decides the key's slot.
      const unusualKeys = ['{', '}{a', '{}a', '{a}b{c}', 'user:42', 'a b']

      for (const key of [...unusualKeys, ...Array.from({ length: 30 }, (_, i) => `name ${i}`)]) {
        const lease = await client.acquire(key, { wait: 'in a queue' })
        await lease.renew()
        await lease.release()
      }
    },
  },
]

export const serverCases: ServerCase[] = [
  {
    title: 'renewal and release work after SCRIPT FLUSH',
    naiveError: /the release failed/,
    async run(fixture) {
      const lease = await (await fixture.connect()).acquire('k', { ttlMs: 60_000 })

      await redisCli(fixture.server.port, 'script', 'flush')
      const renewal = await settleWithin(lease.renew())
      expectThat(renewal.error === undefined && !lease.signal.aborted, `the renewal failed: ${renewal.error}`)

      await redisCli(fixture.server.port, 'script', 'flush')
      const release = await settleWithin(lease.release())
      expectThat(release.error === undefined, `the release failed: ${release.error}`)
      expectThat(!(await fixture.inspect('k')).held, 'the key is still held')
    },
  },
  {
    title: 'an acquire on a primary that has become a replica reports a store error, not a held key',
    naiveError: /was reported as .*locked by another/,
    async run(fixture) {
      const client = await fixture.connect()
      // No primary listens on port 1, so the server keeps its data, but rejects writes.
      await redisCli(fixture.server.port, 'replicaof', '127.0.0.1', '1')

      const { error } = await settleWithin(client.acquire('k', { waitMs: 500 }))

      expectThat(error !== undefined, 'a replica granted the lease')
      const { code } = error as { code?: string }
      expectThat(
        code === 'STORE_ERROR' && /READONLY/.test(error.message),
        `READONLY was reported as "${error.message}"`,
      )
    },
  },
  {
    title: 'while the server rejects writes, 30 waiters back off, and the holder keeps its lease',
    naiveError: /commands in \d+ ms by 30 waiters/,
    async run(fixture) {
      const { port } = fixture.server
      const client = await fixture.connect()
      const lease = await (await fixture.connect()).acquire('held', { ttlMs: 600_000, renewEveryMs: 8_000 })

      await redisCli(port, 'replicaof', '127.0.0.1', '1')
      await redisCli(port, 'config', 'resetstat')
      const startedMs = performance.now()
      const waiters = Array.from({ length: 30 }, (_, i) =>
        settleWithin(client.acquire(`k${i}`, { waitMs: 40_000 }), 50_000),
      )
      await realSleep(3_000)

      // An attempt is either a script or a plain SET, which a replica rejects before it runs. The statistics also count
      // the SETs inside a script, so those are ignored.
      const stats = await redisCli(port, 'info', 'commandstats')
      const scriptCount = Number(/cmdstat_evalsha:calls=(\d+)/.exec(stats)?.[1] ?? 0)
      const commandCount = scriptCount || Number(/cmdstat_set:.*rejected_calls=(\d+)/.exec(stats)?.[1])
      const elapsedMs = Math.round(performance.now() - startedMs)
      // The backoff is 50, 100, 200, ... 2,000 ms, each shortened by up to half. That allows each waiter at most about
      // eight attempts in three seconds.
      expectThat(commandCount < 30 * 10, `${commandCount} commands in ${elapsedMs} ms by 30 waiters`)
      expectThat(lease.held, 'the lease was lost, although the server kept its record')

      await redisCli(port, 'replicaof', 'no', 'one')
      await lease.renew()
      for (const { error } of await Promise.all(waiters))
        expectThat(error === undefined, `a waiting client never got its key: ${error}`)
    },
  },
  {
    title: 'after FLUSHALL, the next holder gets a higher token, and the old holder detects its loss when it renews',
    naiveError: /the next token is not bigger/,
    async run(fixture) {
      const oldLease = await (await fixture.connect()).acquire('k', { ttlMs: 600_000, renewEveryMs: 1_000 })

      await redisCli(fixture.server.port, 'flushall')
      const nextLease = await (await fixture.connect()).acquire('k', { ttlMs: 30_000 })

      expectThat(
        nextLease.token > oldLease.token,
        `the next token is not bigger: ${nextLease.token} after ${oldLease.token}`,
      )
      await expectEventually('the old holder never detected its loss', () => oldLease.signal.aborted && !oldLease.held)

      // The key stays usable, for its new holder and for later clients.
      await nextLease.renew()
      await nextLease.release()
      for (let i = 0; i < 3; i++) await (await (await fixture.connect()).acquire('k')).release()
    },
  },
]
