// Runs each fault during a hold. The holder writes while it considers itself the holder, and so does the next one. The
// register behind a fence must be in the order of the tokens after every fault. The register without a fence shows when
// there were two holders at once.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { RedisServer } from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'
import { uniqueName } from '../harness.js'
import { FaultFixture, type FaultRun, faultRuns } from './fault-runs.js'
import { Registers } from './registers.js'

vi.setConfig({ maxConcurrency: 8 })

let server: RedisServer
let data: Redis
beforeAll(async () => {
  server = await RedisServer.start()
  data = new Redis({ port: server.port })
})
afterAll(async () => {
  data?.disconnect()
  await server?.stop()
})

async function play({ args = [], ttlMs = 60_000, renewEveryMs = ttlMs / 2, inject: happen }: FaultRun, kind: string) {
  const world = await FaultFixture.start(getClientKind(kind), args)
  const registers = new Registers(data, uniqueName('register'))
  let ended = false
  try {
    const lease = await (await world.createLeases(world.proxy.port)).acquire('k', {
      ttlMs,
      renewEveryMs,
      callTimeoutMs: ttlMs / 3, // a busy machine may take its time
    })
    let stopped = false
    const writes = (async () => {
      while (lease.held && !stopped) {
        await registers.write(lease)
        await realSleep(20)
      }
    })()
    await registers.write(lease)
    const next = (async () => {
      while (!ended) {
        // After a failover the next client connects to another server.
        const lease = await world
          .createLeases()
          .then((leases) => leases.acquire('k', { ttlMs: 60_000, waitMs: 1_000 }))
          .catch(() => undefined)
        if (lease !== undefined) return lease
      }
      throw new Error('the run has ended')
    })()
    next.catch(() => {})
    await happen(world, async () => {
      stopped = true
      await writes
      await lease.release()
    })
    const other = await next
    await registers.write(other)
    if (lease.held) await registers.write(lease)
    stopped = true
    await writes
    return {
      lease,
      next: other,
      lateAdmitted: await registers.writeLate(lease),
      ...(await registers.readStaleWrites()),
    }
  } finally {
    ended = true
    await world.close()
  }
}

describe.each(['ioredis 6', 'node-redis 6'])('%s', (kind) => {
  for (const run of faultRuns) {
    const what = run.overlap ? 'two holders at once, and the fence refuses the old one' : 'one holder at a time'
    it.concurrent(`${run.title}: ${what}`, async ({ expect }) => {
      const { lease, next, lateAdmitted, fenced, plain } = await play(run, kind)
      expect(next.token).toBeGreaterThan(lease.token)
      expect(lateAdmitted).toBe(false)
      expect(fenced).toEqual([])
      if (run.overlap) expect(plain).not.toEqual([])
      else expect(plain).toEqual([])
    })
  }
})

describe('lost replies', () => {
  it.each(['ioredis 6', 'node-redis 6'])(
    'one holder at a time, when an acquire, a handover and a release lose their replies: %s',
    async (kind) => {
      const world = await FaultFixture.start(getClientKind(kind), [])
      const registers = new Registers(data, uniqueName('register'))
      const [near, far] = [await world.createLeases(world.proxy.port), await world.createLeases()]
      await (await near.acquire('warm')).release()
      const options = { ttlMs: 30_000, callTimeoutMs: 500, waitMs: 30_000 }
      const lost = async <T>(work: () => Promise<T>, arrived: () => Promise<boolean>) => {
        world.proxy.swallowReplies()
        const done = work()
        await waitUntil('the request at the server', arrived)
        await realSleep(600) // longer than its timeout
        world.proxy.heal()
        return await done
      }
      const store = await world.createStore()
      const record = async () => await store.inspect('k')
      const first = await lost(
        () => near.acquire('k', options),
        async () => (await record())?.state === 'held',
      )
      await registers.write(first)
      const waiting = near.acquire('k', options)
      await lost(
        () => first.release(),
        async () => (await record())?.token !== first.token,
      )
      const second = await waiting
      expect(second.token).toBeGreaterThan(first.token)
      await registers.write(second)
      const third = far.acquire('k', options)
      await lost(
        () => second.release(),
        async () => (await record())?.claim !== second.grant.claim,
      )
      await registers.write(await third)
      expect(await registers.writeLate(second)).toBe(false)
      expect(await registers.readStaleWrites()).toEqual({ fenced: [], plain: [] })
      await world.close()
    },
  )
})
