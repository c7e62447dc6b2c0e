// Regression tests for bugs that the simulation has found, each reduced to the shortest sequence that shows it.
import { createLeases } from 'holdfast'
import { memoryStore } from 'holdfast/memory'
import { faultyStore, VirtualClock } from 'holdfast/testing'
import { expect, it } from 'vitest'

it('when a caller finds that the previous lease is past its deadline, the process starts only one acquire loop', async () => {
  const clock = new VirtualClock()
  const store = faultyStore(memoryStore({ clock }), { clock })
  const leases = createLeases({ store, clock, holder: 'a' })
  await leases.acquire('report', { ttlMs: 1_000, renew: false })

  // The lease is now past its deadline but within its TTL. No timer has fired, so the next caller discovers the loss.
  clock.block(950)
  const singleAttempt = leases.tryAcquire('report')
  const pendingAcquire = leases.acquire('report')
  const claims = new Set(store.callsOf('acquire').map(({ request }) => request.claim))
  expect(claims.size).toBe(2) // the claim of the lost lease, and that of the one acquire loop

  expect(await clock.advanceUntil(singleAttempt)).toBeNull()
  const lease = await clock.advanceUntil(pendingAcquire)
  expect(lease.held).toBe(true)
})

it('a caller whose grant was lost in transit and then revoked does not wait for that grant to expire', async () => {
  const clock = new VirtualClock()
  const store = faultyStore(memoryStore({ clock }), { clock })
  const leases = createLeases({ store, clock, holder: 'a' })

  // The store grants the first acquire, but its reply is lost, and so is the second request. The key is revoked while
  // the caller still waits for the first reply.
  store.next('acquire', { dropAfter: true }, { dropBefore: true })
  const pendingAcquire = leases.acquire('report', { ttlMs: 30_000, waitMs: 60_000 })
  await clock.advance(10)
  await store.revoke('report')
  const revokedAtMs = clock.monoMs()

  const lease = await clock.advanceUntil(pendingAcquire)
  expect(lease.held).toBe(true)
  expect(clock.monoMs() - revokedAtMs).toBeLessThan(10_000) // two timeouts and a poll, not the TTL of 30 s
})
