// Several processes without Redis: each has a cache in its memory, and Postgres keeps them fresh.
import { expect, it, onTestFinished } from 'vitest'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { bundleProgram } from '../../bundle-program.js'
import { realSleep, waitUntil } from '../../servers/waiting.js'
import { useServers } from '../patterns/fixture.js'
import { RemoteProcess } from '../remote.js'
import type { Program } from './process.js'

const PROGRAM = await bundleProgram(new URL('process.ts', import.meta.url))
const newWorld = useServers()

it.each(['triggers', 'replication'] as const)(
  'with %s, a write reaches three caches without a store, and one that is frozen or cut off serves no old value after 5 s',
  async (from) => {
    const world = await newWorld()
    const proxy = await tcpProxy({ port: world.postgres.port })
    onTestFinished(() => proxy.close())
    const start = (url: string) => {
      const remote = new RemoteProcess<Program>(PROGRAM, [url, world.url])
      onTestFinished(() => remote.kill())
      return remote
    }
    const viaProxy = world.url.replace(`:${world.postgres.port}`, `:${proxy.port}`)
    const all = [start(viaProxy), start(world.url), start(world.url)] as const
    const [cutOff, frozen, healthy] = all
    await Promise.all(all.map((one) => one.call('follow', from)))
    const allServe = (n: number) =>
      Promise.all(
        all.map((one) =>
          waitUntil(`a cached ${n}`, async () => (await one.call('get')) === n && (await one.call('isCached')), 60_000),
        ),
      )
    await allServe(0)
    await world.pool.query('update items set n = 1 where id = 1')
    await allServe(1)

    proxy.hang()
    let thawed: Promise<number> | undefined
    await frozen.whileFrozen(async () => {
      await world.pool.query('update items set n = 2 where id = 1')
      await realSleep(5_000)
      thawed = frozen.call('get')
    })
    expect(await Promise.all([cutOff.call('get'), thawed, healthy.call('get')])).toEqual([2, 2, 2])
    expect(await cutOff.call('isCached')).toBe(false)
    proxy.heal()
    await allServe(2)
  },
)
