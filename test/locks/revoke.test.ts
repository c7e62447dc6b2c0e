// `revoke` asks a holder to stop, but lets it keep the key until its deadline. With `force`, the lease is lost.
// A holder learns of either at its next renewal. By default, that is within 15 s, and the deadline is after 27 s.
import { expect, it } from 'vitest'
import { type ClientFixture, createClientFixture, createGate, track, watchSignal } from './fixture.js'

const RENEW_EVERY_MS = 15_000

/** Acquires a lease, revokes its key from another client, and waits until the holder has learned of it. */
async function acquireAndRevoke(fixture: ClientFixture, options: { force?: boolean } = {}) {
  const { clock, client } = fixture
  const lease = await client().acquire('k')

  await client().revoke('k', options)
  await clock.advance(RENEW_EVERY_MS)

  expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'revoked' })
  return lease
}

it('hold succeeds if revoked work returns before the deadline, and only then does the next holder start', async () => {
  const { clock, client, eventsOfType } = createClientFixture()
  const workResult = createGate<string>()
  const holding = track(
    client().hold('k', async (lease) => ({
      result: await workResult.promise,
      aborted: lease.signal.aborted,
      held: lease.held,
    })),
  )
  const waiter = track(client().acquire('k', { waitMs: 60_000 }))
  await clock.settle()

  expect(await client().revoke('k')).toMatchObject([{ holder: 'process-1' }])
  await clock.advance(26_000) // a second before the deadline
  expect(waiter.state()).toBe('waiting')

  workResult.open('done')
  await clock.advance(1)
  expect(holding.value()).toEqual({ result: 'done', aborted: true, held: true })
  expect(waiter.value().held).toBe(true)
  expect(eventsOfType('lost')).toEqual([])
})

it('a revoked lease is not renewed again, and is lost at its deadline with the error of its signal', async () => {
  const fixture = createClientFixture()
  const lease = await acquireAndRevoke(fixture)
  expect(lease.remainingMs).toBe(12_000) // 15 of its 27 s have passed

  await fixture.clock.advance(12_000)

  expect(fixture.eventsOfType('lost')).toMatchObject([{ reason: 'revoked' }])
  await expect(lease.renew()).rejects.toBe(lease.signal.reason)
  expect(fixture.net.callsOf('renew')).toHaveLength(1)
})

it('a lease that was revoked with force is lost at its next renewal', async () => {
  const lease = await acquireAndRevoke(createClientFixture(), { force: true })

  expect(lease.held).toBe(false)
})

it('a lease that was revoked with force is lost even if a holder of the same name has the key again', async () => {
  const { clock, client } = createClientFixture()
  const lease = await client({ holder: 'same label' }).acquire('k')

  await client().revoke('k', { force: true })
  await client({ holder: 'same label' }).acquire('k')
  await clock.advance(RENEW_EVERY_MS)

  expect(lease.held).toBe(false)
})

it('a revoked lease is lost if the store cannot confirm that it still holds the key', async () => {
  const fixture = createClientFixture()
  // A renewal reports `revoked` with or without `force`, so the client inspects the key to tell them apart.
  fixture.net.always('inspect', { dropBefore: 'error' })

  const lease = await acquireAndRevoke(fixture)

  expect(lease.held).toBe(false)
})

it.each([0, RENEW_EVERY_MS])('renew() rejects and ends a lease that was revoked %i ms ago', async (agoMs) => {
  const { clock, client, net } = createClientFixture()
  const lease = await client().acquire('k')
  await client().revoke('k')
  await clock.advance(agoMs)

  await expect(lease.renew()).rejects.toMatchObject({ reason: 'revoked' })

  expect(lease.held).toBe(false)
  expect(net.callsOf('renew')).toHaveLength(1)
})

it('revoke asks all holders of a semaphore to stop, but not a waiter that gets a permit afterwards', async () => {
  const { clock, client } = createClientFixture()
  const options = { limit: 2, waitMs: 60_000 }
  const holders = [await client().acquire('k', options), await client().acquire('k', options)]
  const waiter = track(client().acquire('k', options))

  expect(await client().revoke('k')).toHaveLength(2)
  await clock.advance(RENEW_EVERY_MS)
  for (const { held, signal } of holders) {
    expect(held).toBe(true)
    expect(signal.aborted).toBe(true)
  }

  await holders[0]?.release()
  await clock.advance(1)
  const waiterSignal = watchSignal(waiter.value(), clock)
  await clock.advance(60_000)
  expect(waiterSignal.aborts).toBe(0)
})
