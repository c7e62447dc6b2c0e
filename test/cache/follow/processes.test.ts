// @module-tag servers
// Several processes without Redis: each has an in-memory cache, which it keeps fresh by following Postgres.
import { expect, it, onTestFinished } from 'vitest'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { bundleProgram } from '../../bundle-program.js'
import { realSleep, waitUntil } from '../../servers/waiting.js'
import { useServers } from '../patterns/fixture.js'
import { RemoteProcess } from '../remote.js'
import type { Program } from './process.js'

const PROGRAM = await bundleProgram(new URL('process.ts', import.meta.url))
const createFixture = useServers()

it.each(['triggers', 'replication'] as const)(
  'with %s, a write reaches three in-memory caches, and a frozen or partitioned one serves no stale value after 5 s',
  async (changeSource) => {
    const fixture = await createFixture()
    const proxy = await tcpProxy({ port: fixture.postgres.port })
    onTestFinished(() => proxy.close())
    const proxiedUrl = fixture.url.replace(`:${fixture.postgres.port}`, `:${proxy.port}`)

    // Loaders always connect directly, so the proxy partitions only the follower.
    const startProcess = (followerUrl: string) => {
      const remote = new RemoteProcess<Program>(PROGRAM, [followerUrl, fixture.url])
      onTestFinished(() => remote.kill())
      return remote
    }
    const partitioned = startProcess(proxiedUrl)
    const frozen = startProcess(fixture.url)
    const healthy = startProcess(fixture.url)
    const processes = [partitioned, frozen, healthy]
    await Promise.all(processes.map((remote) => remote.call('follow', changeSource)))

    const waitUntilAllCache = (value: number) =>
      Promise.all(
        processes.map((remote) => {
          const hasCachedValue = async () => (await remote.call('get')) === value && (await remote.call('isCached'))
          return waitUntil(`a cached ${value}`, hasCachedValue, 60_000)
        }),
      )

    await waitUntilAllCache(0)
    await fixture.pool.query('update items set n = 1 where id = 1')
    await waitUntilAllCache(1)

    // Two followers miss the next write, and fall five seconds behind, after which reads must bypass the cache.
    proxy.hang()
    let firstReadAfterFreeze: Promise<number> | undefined
    await frozen.whileFrozen(async () => {
      await fixture.pool.query('update items set n = 2 where id = 1')
      await realSleep(5_000)
      // This call is already waiting when the process resumes, so it runs before the follower can catch up.
      firstReadAfterFreeze = frozen.call('get')
    })
    const [partitionedValue, frozenValue, healthyValue] = await Promise.all([
      partitioned.call('get'),
      firstReadAfterFreeze,
      healthy.call('get'),
    ])
    expect(partitionedValue).toBe(2)
    expect(frozenValue).toBe(2)
    expect(healthyValue).toBe(2)
    expect(await partitioned.call('isCached')).toBe(false)

    proxy.heal()
    await waitUntilAllCache(2)
  },
)
