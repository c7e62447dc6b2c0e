// `inspect`, `list` and `revoke` show the store's records without the client's prefix and without claims.
import { expect, it } from 'vitest'
import type { LeaseInfo } from '../../src/index.js'
import { createClientFixture, track } from './fixture.js'

async function collectKeys(listing: AsyncIterable<LeaseInfo>): Promise<string[]> {
  const keys: string[] = []
  for await (const { key } of listing) keys.push(key)
  return keys
}

it('inspect shows the holder, the waiting clients and a revocation, but no claim', async () => {
  const { clock, client } = createClientFixture()
  const leases = client({ prefix: 'app/' })
  const { token } = await leases.acquire('k', { meta: { port: 80 } })
  track(client().acquire('app/k'))
  await clock.advance(500)

  const holders = [{ holder: 'process-1', token, meta: { port: 80 }, heldMs: 500, remainingMs: 29_500 }]
  const waiting = [{ holder: 'process-2', waitedMs: 500 }]
  expect(await leases.inspect('k')).toEqual({ key: 'k', holders, waiting, stopping: false })

  expect(await leases.revoke('k')).toEqual(holders)
  expect((await leases.inspect('k')).stopping).toBe(true)
})

it.each([true, false])('a released key and an unknown key have no holders (store with a queue: %s)', async (fair) => {
  const leases = createClientFixture({ fair }).client()
  await leases.hold('released', () => {})

  for (const key of ['released', 'unknown']) {
    expect(await leases.inspect(key)).toEqual({ key, holders: [], waiting: fair ? [] : undefined, stopping: false })
    expect(await leases.revoke(key)).toEqual([])
  }
})

it("list returns, in order, the keys under the client's prefix that have a holder or a waiter", async () => {
  const { client, memory } = createClientFixture()
  const leases = client({ prefix: 'app/' })
  await client().acquire(['other', 'app/', 'app/job:2', 'app/job:1'])
  await leases.hold('released', () => {})
  // This request joins the store's queue during the hold and never polls, so `awaited` has a waiter but no holder.
  const queuedRequest = { key: 'app/awaited', claim: 'c', holder: 'h', ttlMs: 1_000, queue: { pollMs: 1_000 } }
  await leases.hold('awaited', () => memory.acquire(queuedRequest))

  expect(await collectKeys(leases.list())).toEqual(['awaited', 'job:1', 'job:2'])
  expect(await collectKeys(leases.list({ prefix: 'job:' }))).toEqual(['job:1', 'job:2'])
})

it.each([
  [{}, 15_000],
  [{ callTimeoutMs: 2_000 }, 2_000],
])('with %j, inspect and revoke time out within %i ms if the store hangs', async (options, timeoutMs) => {
  const { clock, client, net } = createClientFixture()
  net.hang()
  const leases = client(options)

  const calls = [track(leases.inspect('k')), track(leases.revoke('k'))]
  await clock.advance(timeoutMs)

  for (const call of calls) expect(call.error()).toMatchObject({ code: 'STORE_ERROR' })
})

it("list closes the store's iterator after a break, and times out if no record arrives for a minute", async () => {
  const { clock, client, memory } = createClientFixture()
  // Two keys are needed: `list` yields a key only when the next has arrived, which could be the record of its schedule.
  await client().acquire(['k', 'l'])
  let closedIterators = 0
  async function* listThenHang() {
    try {
      yield* memory.list()
      await new Promise(() => {})
    } finally {
      closedIterators++
    }
  }
  const leases = client({ store: { ...memory, list: listThenHang } })

  for await (const _ of leases.list()) break
  expect(closedIterators).toBe(1)

  const listing = track(collectKeys(leases.list()))
  await clock.advance(61_000)
  expect(listing.error()).toMatchObject({
    message: 'the store did not respond to a listing within 60000 ms; check that it is reachable and not overloaded',
  })
})

it('inspect, list and revoke reject invalid arguments, and any call after close', async () => {
  const leases = createClientFixture().client()

  await expect(leases.inspect('')).rejects.toMatchObject({ option: 'key' })
  await expect(leases.revoke('k', { force: 'yes' as never })).rejects.toMatchObject({ option: 'force' })
  await expect(leases.revoke('k', { forced: true } as never)).rejects.toThrow('use force')
  await expect(collectKeys(leases.list({ prefix: 1 as never }))).rejects.toMatchObject({ option: 'prefix' })

  await leases.close()
  await expect(leases.inspect('k')).rejects.toMatchObject({ code: 'CLOSED' })
  await expect(leases.revoke('k')).rejects.toMatchObject({ code: 'CLOSED' })
  await expect(collectKeys(leases.list())).rejects.toMatchObject({ code: 'CLOSED' })
})
