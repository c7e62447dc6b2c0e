// Faults that the simulation has found, each as the shortest story that shows it.
import { createLeases } from 'holdfast'
import { memoryStore } from 'holdfast/memory'
import { faultyStore, VirtualClock } from 'holdfast/testing'
import { expect, it } from 'vitest'

it('a lease that is found to be over by the next caller leaves one acquire loop in the process, not two', async () => {
  const clock = new VirtualClock()
  const store = faultyStore(memoryStore({ clock }), { clock })
  const leases = createLeases({ store, clock, holder: 'a' })
  await leases.acquire('report', { ttlMs: 1_000, renew: false })
  clock.block(950) // past the deadline, within the ttl: no timer has fired
  const attempt = leases.tryAcquire('report')
  const waiting = leases.acquire('report')
  const claims = new Set(store.callsOf('acquire').map(({ request }) => request.claim))
  expect(claims.size).toBe(2) // that of the lease which is over, and one that contends

  expect(await clock.advanceUntil(attempt)).toBeNull()
  const lease = await clock.advanceUntil(waiting)
  expect(lease.held).toBe(true)
})

it('a waiting caller does not wait for its own claim, which was granted by a lost reply and revoked since', async () => {
  const clock = new VirtualClock()
  const store = faultyStore(memoryStore({ clock }), { clock })
  const leases = createLeases({ store, clock, holder: 'a' })
  store.next('acquire', { dropAfter: true }, { dropBefore: true })
  const waiting = leases.acquire('report', { ttlMs: 30_000, waitMs: 60_000 })
  await clock.advance(10)
  await store.revoke('report')
  const revokedMs = clock.monoMs()
  const lease = await clock.advanceUntil(waiting)
  expect(lease.held).toBe(true)
  expect(clock.monoMs() - revokedMs).toBeLessThan(10_000) // two timeouts and a poll, not the ttl of 30 s
})
