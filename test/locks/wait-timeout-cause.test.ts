// A wait can time out between two holders of one client, when the old lease has ended and the store has not yet granted
// the next. The error then names the cause that took up most of the wait: a held key or a slow store (G13).
//
// Only the first waiter of a client asks the store, so each test also has a waiter that is queued behind it.
import { expect, it } from 'vitest'
import type { AcquireOptions, Lease } from '../../src/index.js'
import { createClientFixture } from './fixture.js'

const catchErrorCode = (call: Promise<unknown>): Promise<unknown> => call.catch(({ code }) => code)

it.each<[string, AcquireOptions, (lease: Lease) => unknown]>([
  ['is handed over', {}, (lease) => lease.release()],
  ['is released within its minHoldMs', { minHoldMs: 5_000 }, (lease) => lease.release()],
  ['is detached', {}, (lease) => lease.detach()],
  ['reaches its maxHoldMs', { maxHoldMs: 995 }, () => {}],
])('a wait that times out just after the lease %s gets LeaseHeldError', async (_, options, endLease) => {
  const { clock, net, client } = createClientFixture()
  const leases = client()
  const lease = await leases.acquire('k', options)
  net.always('any', { delayBeforeMs: 10 })
  void catchErrorCode(leases.acquire('k'))
  const secondWaiterCode = catchErrorCode(leases.acquire('k', { waitMs: 1_000 }))

  // The lease ends at 995 ms. The second waiter times out at 1,000 ms, 5 ms before the store responds to the first.
  await clock.advance(995)
  endLease(lease)

  expect(await clock.advanceUntil(secondWaiterCode)).toBe('LEASE_HELD')
})

it('if the store hangs during a handover, both earlier and later callers get StoreError', async () => {
  const { clock, net, client } = createClientFixture()
  const leases = client()
  const startWait = () => catchErrorCode(leases.acquire('k', { waitMs: 1_000 }))
  const lease = await leases.acquire('k')
  const errorCodes = [startWait(), startWait()]

  // The lease takes up only 5 ms of these waits.
  await clock.advance(5)
  net.hang()
  void lease.release()
  await clock.advance(100)
  errorCodes.push(startWait(), catchErrorCode(leases.tryAcquire('k')))

  expect(await clock.advanceUntil(Promise.all(errorCodes), 600_000)).toEqual(Array(4).fill('STORE_ERROR'))
})

it('a wait that times out just after the lease was lost to a hanging store gets StoreError', async () => {
  const { clock, net, client } = createClientFixture()
  // Without renewals, the lease reaches its deadline after 27,000 ms.
  const leases = client({ waitMs: 27_500 })
  await leases.acquire('k')

  net.hang()
  void catchErrorCode(leases.acquire('k'))
  const secondWaiterCode = catchErrorCode(leases.acquire('k'))

  expect(await clock.advanceUntil(secondWaiterCode)).toBe('STORE_ERROR')
})
