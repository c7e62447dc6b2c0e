// The `limit` option: semaphores and read/write locks, within one client and across clients.
import { expect, it } from 'vitest'
import type { AcquireRequest, Lease } from '../../src/index.js'
import { seededRandom } from '../../src/testing/index.js'
import { createClientFixture, track } from './fixture.js'

/** A reader shares the key with other readers. A writer uses the default limit of 1. */
const READ = { limit: Number.POSITIVE_INFINITY }

it('20 callers of one client with limit 5 work five at a time, in order, with one acquire each', async () => {
  const { clock, client, net, sleep } = createClientFixture({ localHandover: true })
  const leases = client()
  const startMs = clock.monoMs()
  const work = () => sleep(100).then(() => clock.monoMs() - startMs)

  const finishTimesMs = await clock.advanceUntil(
    Promise.all(Array.from({ length: 20 }, () => leases.hold('k', { limit: 5 }, work))),
  )

  expect(finishTimesMs).toEqual([100, 200, 300, 400].flatMap((ms) => Array(5).fill(ms)))
  expect(net.callsOf('acquire')).toHaveLength(20)
  expect(net.callsOf('renew')).toEqual([])
})

it('400 callers of four clients keep 100 permits busy, with at most four requests per acquisition', async () => {
  const { clock, client, net, sleep } = createClientFixture()
  const startMs = clock.monoMs()

  // Each caller holds a permit twice, for 45 to 55 ms, which makes 800 acquisitions.
  const callers = [client(), client(), client(), client()].flatMap((leases) =>
    Array.from({ length: 100 }, async (_, i) => {
      for (let round = 0; round < 2; round++) await leases.hold('k', { limit: 100 }, () => sleep(45 + (i % 11)))
    }),
  )
  await clock.advanceUntil(Promise.all(callers))

  expect(clock.monoMs() - startMs).toBeLessThan(500) // eight rounds of 50 ms; a missed wake-up would add a second
  expect(net.calls.length / 800).toBeLessThanOrEqual(4)
})

it("a client's 50 readers take one entry in the store's queue, and all get the key after the writer", async () => {
  const { clock, client } = createClientFixture()
  const writer = await client().acquire('k')
  const leases = client()

  const readers = track(Promise.all(Array.from({ length: 50 }, () => leases.acquire('k', READ))))
  await clock.advance(100)
  expect((await leases.inspect('k')).waiting).toHaveLength(1)

  await writer.release()
  await clock.advance(1)
  const { holders } = await leases.inspect('k')
  expect(holders.map(({ token }) => token)).toEqual(readers.value().map(({ token }) => token))
})

it.each(['one client', 'separate clients'])('later readers wait behind a waiting writer (%s)', async (setup) => {
  const { clock, client } = createClientFixture({ localHandover: true })
  const sharedClient = client()
  const getClient = () => (setup === 'one client' ? sharedClient : client())

  const firstReader = track(getClient().acquire('k', READ))
  const secondReader = track(getClient().acquire('k', READ))
  const writer = track(getClient().acquire('k'))
  const lateReader = track(getClient().acquire('k', READ))
  await clock.advance(1)
  expect(await getClient().tryAcquire('k', READ)).toBeNull()

  const statesAfterEachRelease: { writer: string; lateReader: string }[] = []
  for (const holder of [firstReader, secondReader, writer]) {
    await holder.value().release()
    await clock.advance(1)
    statesAfterEachRelease.push({ writer: writer.state(), lateReader: lateReader.state() })
  }
  expect(statesAfterEachRelease).toEqual([
    { writer: 'waiting', lateReader: 'waiting' },
    { writer: 'resolved', lateReader: 'waiting' },
    { writer: 'resolved', lateReader: 'resolved' },
  ])
})

it('a reader does not hand the key to a writer of its client while another process reads', async () => {
  const { clock, client } = createClientFixture({ localHandover: true })
  await client().acquire('k', READ)
  const leases = client()
  const reader = leases.acquire('k', READ)
  const writer = track(leases.acquire('k'))

  expect(await (await reader).release()).toEqual({ is: 'released' })
  await clock.advance(100)

  expect(writer.state()).toBe('waiting')
})

it('a reader gets the key as soon as the writer in front of it times out', async () => {
  const { clock, client } = createClientFixture()
  const leases = client()
  await leases.acquire('k', READ)
  const writer = track(leases.acquire('k', { waitMs: 100 }))
  const reader = track(leases.acquire('k', READ))

  await clock.advance(100)

  expect(writer.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'process-1' })
  expect(reader.value().held).toBe(true)
})

it("concurrent attempts get exactly the free permits, under the smallest of the holders' limits", async () => {
  const { client, net } = createClientFixture()
  const leases = client()

  const results = await Promise.all([5, 1, 3, 5, 5].map((limit) => leases.tryAcquire('k', { limit })))

  // The second attempt needs the key to itself. The last would be a fourth holder, beside a holder with limit 3.
  expect(results.map((lease) => lease?.grant.limit)).toEqual([5, undefined, 3, 5, undefined])
  expect(net.callsOf('acquire')).toHaveLength(3)
  expect(await client().tryHold('k', { limit: 5 }, () => {})).toMatchObject({ held: false, by: 'process-1' })
})

it("a wait that times out behind another caller's request for the last permit fails with LeaseHeldError", async () => {
  const { clock, client, net } = createClientFixture()
  const leases = client()
  await leases.acquire('k', { limit: 2 })
  net.always('acquire', { delayAfterMs: 100 })
  track(leases.acquire('k', { limit: 2 }))

  const waiter = track(leases.acquire('k', { limit: 2, waitMs: 50 }))
  await clock.advance(50)

  expect(waiter.error()).toMatchObject({ code: 'LEASE_HELD' })
})

it('when close() rejects a waiting writer, it also rejects the reader behind it, without a request', async () => {
  const { clock, client, net } = createClientFixture()
  const leases = client()
  await leases.acquire('k', READ)
  const waiters = [track(leases.acquire('k')), track(leases.acquire('k', READ))]

  track(leases.close())
  await clock.settle()

  for (const waiter of waiters) expect(waiter.error()).toMatchObject({ code: 'CLOSED' })
  expect(net.callsOf('acquire')).toHaveLength(1)
})

it('a permit can be detached and adopted, and its grant keeps its limit', async () => {
  const { client } = createClientFixture()
  const grant = (await client().acquire('k', READ)).detach()

  await expect(client().adopt(grant, { limit: 3 } as never)).rejects.toMatchObject({ option: 'limit' })
  // Fences recognize and reject a permit by the limit in its grant. Infinity stands for the maximum, 1,000.
  expect((await client().adopt(grant)).grant).toEqual({ ...grant, limit: 1_000 })
})

it('minHoldMs keeps only its own permit locked, not the whole semaphore', async () => {
  const { clock, client } = createClientFixture()
  const leases = client()
  const getsPermit = async () => (await leases.tryHold('k', { limit: 2, minHoldMs: 1_000 }, () => {})).held

  expect(await getsPermit()).toBe(true)
  expect(await getsPermit()).toBe(true)
  expect(await getsPermit()).toBe(false)

  await clock.advance(1_000)
  expect(await getsPermit()).toBe(true)
})

it('a store without semaphores rejects limit 2, and limit 1 is left out of the request and the grant', async () => {
  const { client, memory } = createClientFixture()
  const requests: AcquireRequest[] = []
  const acquire = (request: AcquireRequest) => memory.acquire(request).finally(() => requests.push(request))
  const leases = client({ store: { ...memory, acquire, capabilities: { ...memory.capabilities, limit: false } } })

  // The error lists the stores that have semaphores, and suggests one key per permit as an alternative.
  await expect(leases.acquire('k', { limit: 2 })).rejects.toThrow(
    /Postgres, MySQL, MariaDB, MongoDB, Redis, SQLite.*export\/1/,
  )

  expect((await leases.acquire('k', { limit: 1 })).grant).not.toHaveProperty('limit')
  expect(requests.map(Object.keys)).toEqual([['key', 'claim', 'holder', 'ttlMs', 'shares', 'queue']])
})

it.each([0, -1, 1.5, 1_001, Number.NaN, '5', null])('acquire rejects limit %s', async (limit) => {
  const leases = createClientFixture().client()

  await expect(leases.acquire('k', { limit: limit as number })).rejects.toThrow('from 1 to 1000, or Infinity')
})

it('coalesce and createLeases reject the limit option', async () => {
  const { client } = createClientFixture()

  await expect(client().coalesce('k', { limit: 2 }, () => {})).rejects.toMatchObject({ option: 'limit' })
  expect(() => client({ limit: 2 } as never)).toThrow('limit is not an option here')
})

it.each([1, 2, 3, 4, 5])('mixed limits, timeouts and lost messages never exceed a limit (seed %i)', async (seed) => {
  const { clock, client, net, sleep } = createClientFixture({ localHandover: true })
  const random = seededRandom(seed)
  const pick = <T>(...choices: T[]) => choices[Math.floor(random.unit() * choices.length)] as T
  const faults = [{ delayAfterMs: 5 }, { delayAfterMs: 20 }, {}, {}, { dropAfter: true }, { dropBefore: true }] as const
  for (let i = 0; i < 300; i++) net.next(pick('acquire', 'acquire', 'release', 'renew'), pick(...faults))

  const workingLeases = new Set<Lease>()
  const holderCounts: number[] = []
  const work = async (lease: Lease) => {
    const holders = [...workingLeases.add(lease)].filter(({ held }) => held)
    holderCounts.push(holders.length)
    const smallestLimit = Math.min(...holders.map(({ grant }) => grant.limit ?? 1))
    expect(holders.length).toBeLessThanOrEqual(smallestLimit)
    await sleep(pick(1, 50, 600)).finally(() => workingLeases.delete(lease))
  }

  const clients = [1, 2, 3].map(() => client({ ttlMs: 1_000 }))
  const runCaller = async () => {
    for (let round = 0; round < 15; round++) {
      await pick(...clients)
        .hold('k', { limit: pick(1, 3, 3, 5, 5, 5), waitMs: pick(0, 200, Number.POSITIVE_INFINITY) }, work)
        // Holdfast's errors are expected, and have a `code`. A failed assertion in the work has none, and is in
        // `outcome.error` if the lease was also lost.
        .catch((error) => expect(error.outcome?.error ?? error).toHaveProperty('code'))
    }
  }
  await clock.advanceUntil(Promise.all(Array.from({ length: 12 }, runCaller)))
  expect(Math.max(...holderCounts)).toBeGreaterThanOrEqual(3) // the key was really shared

  net.heal()
  await clock.advance(5_000)
  expect(await client().inspect('k')).toMatchObject({ holders: [], waiting: [] })
})
