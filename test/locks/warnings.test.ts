// @module-tag isolated
// A client prints a warning for a lost lease and for a failing store, and for nothing else.
import { expect, it } from 'vitest'
import { captureWarnings } from '../core/capture-warnings.js'
import { createClientFixture } from './fixture.js'

const STORE_DOWN = { fail: new Error('query failed', { cause: new Error('connection refused') }) }

it('short outages, and the expiry of a lease with renew: false, print no warning', async () => {
  const warnings = captureWarnings()
  const { client, clock, net } = createClientFixture()
  const leases = client()
  const lease = await clock.advanceUntil(leases.acquire('report'))
  await clock.advanceUntil(leases.acquire('cooldown', { renew: false }))

  for (let outage = 0; outage < 3; outage++) {
    net.next('renew', STORE_DOWN)
    await clock.advance(60_000)
  }
  await clock.advanceUntil(lease.release())

  expect(warnings).toEqual([])
})

it('a long outage prints one warning each for the store and the lost lease, with the key and all causes', async () => {
  const warnings = captureWarnings()
  const { client, clock, net } = createClientFixture()
  await clock.advanceUntil(client().acquire('report'))

  net.always('renew', STORE_DOWN)
  await clock.advance(40_000)

  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_STORE_FAILING: .*"report".*query failed; caused by: connection refused\. /),
    expect.stringMatching(/^HOLDFAST_LEASE_LOST: .*"report".*deadline.*query failed; caused by: connection refused\. /),
  ])
  expect(warnings[1]).toMatch(/refused\. To survive longer outages, raise ttlMs\.$/)
})

it('a warning is printed if the store keeps failing while a caller waits for a key', async () => {
  const warnings = captureWarnings()
  const { client, clock, net } = createClientFixture()
  net.always('acquire', { dropBefore: true })

  await clock.advanceUntil(client().acquire('report', { waitMs: 30_000 }).catch(String))

  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_STORE_FAILING: .*"report".*did not respond to an acquire/),
  ])
})

it('a warning is printed if only the release discovers that the lease was lost', async () => {
  const warnings = captureWarnings()
  const { client, clock, memory } = createClientFixture()
  const lease = await clock.advanceUntil(client().acquire('report'))

  await memory.revoke('report', { force: true })
  await clock.advanceUntil(lease.release())

  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_LEASE_LOST: .*"report"/)])
})

it('with a listener, an outage emits events and still prints its warnings', async () => {
  const warnings = captureWarnings()
  const { client, clock, net, eventsOfType } = createClientFixture()
  await clock.advanceUntil(client().acquire('report'))

  net.always('renew', STORE_DOWN)
  await clock.advance(40_000)

  expect(eventsOfType('store-failing')[0]).toMatchObject({ key: 'report', cause: { cause: STORE_DOWN.fail } })
  expect(eventsOfType('lost')).toHaveLength(1)
  expect(warnings).toEqual([expect.stringContaining('STORE_FAILING'), expect.stringContaining('LEASE_LOST')])
})
