// The limits that docs/guarantees.md and docs/guides/production.md state for the default options, such as a TTL of 30 s
// and one poll a second.
import { expect, it } from 'vitest'
import { DrainTimeoutError } from '../../src/index.js'
import { createClientFixture, track } from './fixture.js'

it('a request that arrives almost a minute after its withdrawal is rejected (G6)', async () => {
  const { clock, memory } = createClientFixture()
  await memory.withdraw('k', 'late')

  await clock.advance(59_999)
  const response = await memory.acquire({ key: 'k', claim: 'late', holder: 'gone', ttlMs: 1_000 })

  expect(response).toMatchObject({ is: 'held', because: 'ended' })
})

it('an abandoned lease that cannot be withdrawn expires after its TTL (G6)', async () => {
  const { clock, net, client, readHolder } = createClientFixture()
  net.always('acquire', { delayAfterMs: 1_000 })
  net.always('withdraw', { dropBefore: 'error' })
  const controller = new AbortController()
  const acquiring = track(client().acquire('k', { signal: controller.signal }))

  // The store has granted the lease, but the caller aborts before the response arrives.
  await clock.advance(100)
  controller.abort()
  await clock.advance(29_000)
  expect(acquiring.state()).toBe('rejected')
  expect(await readHolder('k')).toBe('process-1')

  await clock.advance(1_000)
  expect(await readHolder('k')).toBeUndefined()
})

it("without wake-ups, a waiter gets a crashed holder's key within one poll after it expires (G8)", async () => {
  const { clock, memory, net, client } = createClientFixture()
  await memory.acquire({ key: 'k', claim: 'c', holder: 'crashed', ttlMs: 30_000 })
  net.dropWakeUps = true

  const acquiring = track(client().acquire('k', { waitMs: 60_000 }))
  await clock.advance(29_999)
  expect(acquiring.state()).toBe('waiting')

  await clock.advance(1_001)
  expect(acquiring.state()).toBe('resolved')
})

it('close waits 10 seconds for running work (G12)', async () => {
  const { clock, client } = createClientFixture()
  const leases = client()
  await leases.acquire('k')

  const closing = track(leases.close())
  await clock.advance(9_999)
  expect(closing.state()).toBe('waiting')

  await clock.advance(1)
  expect(closing.error()).toBeInstanceOf(DrainTimeoutError)
})

it.each([
  [5_000, true],
  [15_500, false],
])('if every response starts to take %i ms, the lease is kept: %s', async (delayAfterMs, isKept) => {
  const { clock, net, client } = createClientFixture()
  const lease = await client().acquire('k')

  net.always('any', { delayAfterMs })
  await clock.advance(120_000)

  expect(lease.held).toBe(isKept)
})

it('a lease keeps its TTL while a client with a shorter TTL waits for the key', async () => {
  const { clock, memory, client, readHolder } = createClientFixture()
  await memory.acquire({ key: 'k', claim: 'c', holder: 'old release', ttlMs: 30_000 })

  track(client({ ttlMs: 5_000 }).acquire('k', { waitMs: 60_000 }))
  await clock.advance(29_999)

  expect(await readHolder('k')).toBe('old release')
})
