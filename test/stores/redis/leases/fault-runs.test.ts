// Injects each fault of fault-runs.ts while a client holds a lease and a second client waits for it. Both write their
// tokens to two registers for as long as they consider themselves the holder. The fenced register must stay in token
// order after every fault. The plain register gets out of order if there were two holders at once.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { RedisServer } from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'
import { uniqueName } from '../harness.js'
import { FaultFixture, type FaultRun, faultRuns } from './fault-runs.js'
import { Registers } from './registers.js'

vi.setConfig({ maxConcurrency: 8 })

// The registers have their own server, which no fault affects.
let registerServer: RedisServer
let registerClient: Redis
beforeAll(async () => {
  registerServer = await RedisServer.start()
  registerClient = new Redis({ port: registerServer.port })
})
afterAll(async () => {
  registerClient?.disconnect()
  await registerServer?.stop()
})

async function runFault({ args = [], ttlMs = 60_000, renewEveryMs = ttlMs / 2, inject }: FaultRun, clientName: string) {
  const fixture = await FaultFixture.start(getClientKind(clientName), args)
  const registers = new Registers(registerClient, uniqueName('register'))
  let hasRunEnded = false

  try {
    // The first holder connects through the proxy, and keeps writing until it notices a loss or is stopped.
    const firstLease = await (await fixture.createLeases(fixture.proxy.port)).acquire('k', {
      ttlMs,
      renewEveryMs,
      callTimeoutMs: ttlMs / 3, // calls can be slow on a busy machine
    })
    let isWriterStopped = false
    const writeLoop = (async () => {
      while (firstLease.held && !isWriterStopped) {
        await registers.write(firstLease)
        await realSleep(20)
      }
    })()
    await registers.write(firstLease)

    // Each attempt of the next holder uses a new client, because after a failover it must connect to another server.
    const nextAcquire = (async () => {
      while (!hasRunEnded) {
        const lease = await fixture
          .createLeases()
          .then((leases) => leases.acquire('k', { ttlMs: 60_000, waitMs: 1_000 }))
          .catch(() => undefined)
        if (lease !== undefined) return lease
      }
      throw new Error('the run has ended')
    })()
    nextAcquire.catch(() => {})

    await inject(fixture, async () => {
      isWriterStopped = true
      await writeLoop
      await firstLease.release()
    })

    // If the first holder still considers itself the holder, it writes once more after the next one.
    const nextLease = await nextAcquire
    await registers.write(nextLease)
    if (firstLease.held) await registers.write(firstLease)
    isWriterStopped = true
    await writeLoop

    return {
      firstLease,
      nextLease,
      wasStaleWriteAdmitted: await registers.writeLate(firstLease),
      staleWrites: await registers.readStaleWrites(),
    }
  } finally {
    hasRunEnded = true
    await fixture.close()
  }
}

describe.each(['ioredis 6', 'node-redis 6'])('%s', (clientName) => {
  for (const fault of faultRuns) {
    const expected = fault.overlap ? 'two holders at once, and the fence rejects the old one' : 'one holder at a time'

    it.concurrent(`${fault.title}: ${expected}`, async ({ expect }) => {
      const { firstLease, nextLease, wasStaleWriteAdmitted, staleWrites } = await runFault(fault, clientName)

      expect(nextLease.token).toBeGreaterThan(firstLease.token)
      expect(wasStaleWriteAdmitted).toBe(false)
      expect(staleWrites.fenced).toEqual([])
      if (fault.overlap) expect(staleWrites.plain).not.toEqual([])
      else expect(staleWrites.plain).toEqual([])
    })
  }
})

describe('lost replies', () => {
  it.each(['ioredis 6', 'node-redis 6'])(
    'if the replies to an acquire, a handover and a release are lost, there is one holder at a time: %s',
    async (clientName) => {
      const fixture = await FaultFixture.start(getClientKind(clientName), [])
      const registers = new Registers(registerClient, uniqueName('register'))
      const proxiedLeases = await fixture.createLeases(fixture.proxy.port)
      const directLeases = await fixture.createLeases()
      await (await proxiedLeases.acquire('warm')).release() // loads the scripts into the server
      const options = { ttlMs: 30_000, callTimeoutMs: 500, waitMs: 30_000 }

      /** Discards replies until the server has applied the operation, and the call has timed out. */
      const withLostReply = async <T>(operation: () => Promise<T>, isApplied: () => Promise<boolean>) => {
        fixture.proxy.swallowReplies()
        const result = operation()
        await waitUntil('the request at the server', isApplied)
        await realSleep(600) // longer than callTimeoutMs
        fixture.proxy.heal()
        return await result
      }
      const store = await fixture.createStore()
      const readRecord = async () => await store.inspect('k')

      // An acquire loses its reply.
      const firstLease = await withLostReply(
        () => proxiedLeases.acquire('k', options),
        async () => (await readRecord())?.state === 'held',
      )
      await registers.write(firstLease)

      // The next waiter is in the same client, so this release is a local handover.
      const secondAcquire = proxiedLeases.acquire('k', options)
      await withLostReply(
        () => firstLease.release(),
        async () => (await readRecord())?.token !== firstLease.token,
      )
      const secondLease = await secondAcquire
      expect(secondLease.token).toBeGreaterThan(firstLease.token)
      await registers.write(secondLease)

      // The next waiter is in another client, so this is an ordinary release.
      const thirdAcquire = directLeases.acquire('k', options)
      await withLostReply(
        () => secondLease.release(),
        async () => (await readRecord())?.claim !== secondLease.grant.claim,
      )
      await registers.write(await thirdAcquire)

      expect(await registers.writeLate(secondLease)).toBe(false)
      expect(await registers.readStaleWrites()).toEqual({ fenced: [], plain: [] })
      await fixture.close()
    },
  )
})
