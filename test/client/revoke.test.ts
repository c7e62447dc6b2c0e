// `revoke` asks a holder to stop and leaves it the rest of its ttl. With `force`, the lease is lost.
import { expect, it } from 'vitest'
import { createClientFixture, createGate, track, watchSignal } from './fixture.js'

/** Starts work under a lease, revokes the key, and waits until the holder has learned of it. */
async function revoked(world: ReturnType<typeof createClientFixture>, options: { force?: boolean } = {}) {
  const { clock, client } = world
  const lease = await client().acquire('k')
  await client().revoke('k', options)
  await clock.advance(15_000)
  expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'revoked' })
  return lease
}

it('hold succeeds if revoked work returns before the deadline, and only then does the next holder start', async () => {
  const { clock, client, eventsOfType: eventsOf } = createClientFixture()
  const finish = createGate<string>()
  const held = track(client().hold('k', async (lease) => [await finish.promise, lease.signal.aborted, lease.held]))
  const next = track(client().acquire('k', { waitMs: 60_000 }))
  await clock.settle()
  expect(await client().revoke('k')).toMatchObject([{ holder: 'process-1' }])
  await clock.advance(26_000)
  expect(next.state()).toBe('waiting')
  finish.open('done')
  await clock.advance(1)
  expect(held.value()).toEqual(['done', true, true])
  expect(next.value().held).toBe(true)
  expect(eventsOf('lost')).toEqual([])
})

it('a revoked lease is not renewed again, and is lost at its deadline with the error of its signal', async () => {
  const world = createClientFixture()
  const lease = await revoked(world)
  expect(lease.remainingMs).toBe(12_000)
  await world.clock.advance(12_000)
  expect(world.eventsOfType('lost')).toMatchObject([{ reason: 'revoked' }])
  await expect(lease.renew()).rejects.toBe(lease.signal.reason)
  expect(world.net.callsOf('renew')).toHaveLength(1)
})

it('a lease that was revoked by force is lost at its next renewal', async () => {
  expect((await revoked(createClientFixture(), { force: true })).held).toBe(false)
})

it('a lease that was revoked by force is lost although its key is held again', async () => {
  const { clock, client } = createClientFixture()
  const lease = await client({ holder: 'same label' }).acquire('k')
  await client().revoke('k', { force: true })
  await client({ holder: 'same label' }).acquire('k')
  await clock.advance(15_000)
  expect(lease.held).toBe(false)
})

it('a revoked lease is lost if the store cannot confirm that it still keeps others out', async () => {
  const world = createClientFixture()
  world.net.always('inspect', { dropBefore: 'error' })
  expect((await revoked(world)).held).toBe(false)
})

it.each([0, 15_000])('renew() ends a lease that was revoked %i ms before', async (agoMs) => {
  const { clock, client, net } = createClientFixture()
  const lease = await client().acquire('k')
  await client().revoke('k')
  await clock.advance(agoMs)
  await expect(lease.renew()).rejects.toMatchObject({ reason: 'revoked' })
  expect(lease.held).toBe(false)
  expect(net.callsOf('renew')).toHaveLength(1)
})

it('revoke asks all holders of a semaphore to stop, but not the callers that enter as they leave', async () => {
  const { clock, client } = createClientFixture()
  const options = { limit: 2, waitMs: 60_000 }
  const holders = [await client().acquire('k', options), await client().acquire('k', options)]
  const next = track(client().acquire('k', options))
  expect(await client().revoke('k')).toHaveLength(2)
  await clock.advance(15_000)
  for (const { held, signal } of holders) expect([held, signal.aborted]).toEqual([true, true])
  await holders[0]?.release()
  await clock.advance(1)
  const seen = watchSignal(next.value(), clock)
  await clock.advance(60_000)
  expect(seen.aborts).toBe(0)
})
