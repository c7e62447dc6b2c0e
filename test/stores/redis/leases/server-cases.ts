// Pitfalls of the server: it loses its scripts or its data, refuses writes as a replica, or puts keys into different
// slots.

import { redisCli } from '../../../servers/redis.js'
import { realSleep } from '../../../servers/waiting.js'
import { type ClusterCase, expectEventually, expectThat, type ServerCase, settleWithin } from './case-fixture.js'

export const clusterCases: ClusterCase[] = [
  {
    title: 'in a Cluster a lock with a queue works with any key',
    naiveError: /CROSSSLOT/,
    async run(client) {
      const odd = ['{', '}{a', '{}a', '{a}b{c}', 'user:42', 'a b']
      for (const key of [...odd, ...Array.from({ length: 30 }, (_, i) => `name ${i}`)]) {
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
    async run(stage) {
      const lease = await (await stage.connect()).acquire('k', { ttlMs: 60_000 })
      await redisCli(stage.server.port, 'script', 'flush')
      const renewal = await settleWithin(lease.renew())
      expectThat(renewal.error === undefined && !lease.signal.aborted, `the renewal failed: ${renewal.error}`)
      await redisCli(stage.server.port, 'script', 'flush')
      const { error } = await settleWithin(lease.release())
      expectThat(error === undefined, `the release failed: ${error}`)
      expectThat(!(await stage.inspect('k')).held, 'the key is still held')
    },
  },
  {
    title: 'a primary that has become a replica is reported as an error of the store, not as a held key',
    naiveError: /was reported as .*locked by another/,
    async run(stage) {
      const client = await stage.connect()
      await redisCli(stage.server.port, 'replicaof', '127.0.0.1', '1')
      const { error } = await settleWithin(client.acquire('k', { waitMs: 500 }))
      expectThat(error !== undefined, 'granted by a replica')
      const { code } = error as { code?: string }
      expectThat(
        code === 'STORE_ERROR' && /READONLY/.test(error.message),
        `READONLY was reported as "${error.message}"`,
      )
    },
  },
  {
    title: 'while the server refuses writes, 30 waiting clients back off, and the holder keeps its lease',
    naiveError: /commands in \d+ ms by 30 waiters/,
    async run(stage) {
      const { port } = stage.server
      const client = await stage.connect()
      const lease = await (await stage.connect()).acquire('held', { ttlMs: 600_000, renewEveryMs: 8_000 })
      await redisCli(port, 'replicaof', '127.0.0.1', '1')
      await redisCli(port, 'config', 'resetstat')
      const startedMs = performance.now()
      const waiters = Array.from({ length: 30 }, (_, i) =>
        settleWithin(client.acquire(`k${i}`, { waitMs: 40_000 }), 50_000),
      )
      await realSleep(3_000)
      let asked = 0
      for (const [line] of (await redisCli(port, 'info', 'commandstats')).matchAll(
        /cmdstat_(?:set|evalsha|eval):.*/g,
      )) {
        if (line.startsWith('cmdstat_set:')) asked += Number(/rejected_calls=(\d+)/.exec(line)?.[1])
        else asked += Number(/calls=(\d+)/.exec(line)?.[1])
      }
      const ms = Math.round(performance.now() - startedMs)
      // 50, 100, 200, ... 2,000 ms, each shortened by up to a half: at most eight or so in three seconds.
      expectThat(asked < 30 * 20, `${asked} commands in ${ms} ms by 30 waiters`)
      expectThat(lease.held, 'the lease was lost, though the record was there all the time')
      await redisCli(port, 'replicaof', 'no', 'one')
      await lease.renew()
      for (const { error } of await Promise.all(waiters))
        expectThat(error === undefined, `a waiting client never got its key: ${error}`)
    },
  },
  {
    title: 'after FLUSHALL the next holder gets a bigger token, and the old one learns of its loss at the next renewal',
    naiveError: /the next token is not bigger/,
    async run(stage) {
      const lease = await (await stage.connect()).acquire('k', { ttlMs: 600_000, renewEveryMs: 1_000 })
      await redisCli(stage.server.port, 'flushall')
      const next = await (await stage.connect()).acquire('k', { ttlMs: 30_000 })
      expectThat(next.token > lease.token, `the next token is not bigger: ${next.token} after ${lease.token}`)
      await expectEventually('the old holder never learned of its loss', () => lease.signal.aborted && !lease.held)
      await next.renew()
      await next.release()
      for (let i = 0; i < 3; i++) await (await (await stage.connect()).acquire('k')).release()
    },
  },
]
