// A client without a listener prints a lost lease and a failing store, and nothing else.
import { expect, it } from 'vitest'
import { captureWarnings } from '../core/capture-warnings.js'
import { createClientFixture } from './fixture.js'

const SILENT = { onEvent: undefined } as never
const DOWN = { fail: new Error('query failed', { cause: new Error('connection refused') }) }

it('a healthy client prints nothing, also after a short outage and for a lease that is left to run out', async () => {
  const [printed, { client, clock, net }] = [captureWarnings(), createClientFixture()]
  const leases = client(SILENT)
  const lease = await clock.advanceUntil(leases.acquire('report'))
  await clock.advanceUntil(leases.acquire('cooldown', { renew: false }))
  for (let outage = 0; outage < 3; outage++) {
    net.next('renew', DOWN)
    await clock.advance(60_000)
  }
  await clock.advanceUntil(lease.release())
  expect(printed).toEqual([])
})

it('an outage prints the failing store and the lost lease once each, with the key and the whole cause', async () => {
  const [printed, { client, clock, net }] = [captureWarnings(), createClientFixture()]
  await clock.advanceUntil(client(SILENT).acquire('report'))
  net.always('renew', DOWN)
  await clock.advance(40_000)
  expect(printed).toEqual([
    expect.stringMatching(/^HOLDFAST_STORE_FAILING: .*"report".*query failed; caused by: connection refused\. /),
    expect.stringMatching(/^HOLDFAST_LEASE_LOST: .*"report".*deadline.*query failed; caused by: connection refused\. /),
  ])
  expect(printed[1]).toMatch(/refused\. To survive longer outages, raise ttlMs\.$/)
})

it('a waiter prints a store that keeps failing', async () => {
  const [printed, { client, clock, net }] = [captureWarnings(), createClientFixture()]
  net.always('acquire', { dropBefore: true })
  await clock.advanceUntil(client(SILENT).acquire('report', { waitMs: 30_000 }).catch(String))
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_STORE_FAILING: .*"report".*did not respond to an acquire/)])
})

it('a loss that only the release finds is printed', async () => {
  const [printed, { client, clock, memory }] = [captureWarnings(), createClientFixture()]
  const lease = await clock.advanceUntil(client(SILENT).acquire('report'))
  await memory.revoke('report', { force: true })
  await clock.advanceUntil(lease.release())
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_LEASE_LOST: .*"report"/)])
})

it('a listener gets the events, and nothing is printed', async () => {
  const [printed, { client, clock, net, eventsOfType: eventsOf }] = [captureWarnings(), createClientFixture()]
  await clock.advanceUntil(client().acquire('report'))
  net.always('renew', DOWN)
  await clock.advance(40_000)
  expect(eventsOf('store-failing')[0]).toMatchObject({ key: 'report', cause: { cause: DOWN.fail } })
  expect(eventsOf('lost')).toHaveLength(1)
  expect(printed).toEqual([])
})
