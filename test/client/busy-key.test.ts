// A wait that ends between two holders of one client blames whatever took most of it: the key or the store (G13).
import { expect, it } from 'vitest'
import type { AcquireOptions, Lease } from '../../src/index.js'
import { createClientFixture } from './fixture.js'

const codeOf = (call: Promise<unknown>): Promise<unknown> => call.catch(({ code }) => code)

it.each<[string, AcquireOptions, (lease: Lease) => unknown]>([
  ['is handed over', {}, (lease) => lease.release()],
  ['is released within its minHoldMs', { minHoldMs: 5_000 }, (lease) => lease.release()],
  ['is detached', {}, (lease) => lease.detach()],
  ['reaches its maxHoldMs', { maxHoldMs: 995 }, () => {}],
])('a wait that ends just after the lease %s gets LeaseHeldError', async (_, options, end) => {
  const { clock, net, client } = createClientFixture()
  const leases = client()
  const lease = await leases.acquire('k', options)
  net.always('any', { delayBeforeMs: 10 })
  void codeOf(leases.acquire('k'))
  const last = codeOf(leases.acquire('k', { waitMs: 1_000 }))
  await clock.advance(995)
  end(lease)
  expect(await clock.advanceUntil(last)).toBe('LEASE_HELD')
})

it('waits that are spent on a store that hangs since a release get StoreError', async () => {
  const { clock, net, client } = createClientFixture()
  const leases = client()
  const wait = () => codeOf(leases.acquire('k', { waitMs: 1_000 }))
  const lease = await leases.acquire('k')
  const calls = [wait(), wait()]
  await clock.advance(5)
  net.hang()
  void lease.release()
  await clock.advance(100)
  calls.push(wait(), codeOf(leases.tryAcquire('k')))
  expect(await clock.advanceUntil(Promise.all(calls), 600_000)).toEqual(Array(4).fill('STORE_ERROR'))
})

it('a wait that ends just after a hung store has cost the lease gets StoreError', async () => {
  const { clock, net, client } = createClientFixture()
  const leases = client({ waitMs: 27_500 })
  await leases.acquire('k')
  net.hang()
  void codeOf(leases.acquire('k'))
  expect(await clock.advanceUntil(codeOf(leases.acquire('k')))).toBe('STORE_ERROR')
})
