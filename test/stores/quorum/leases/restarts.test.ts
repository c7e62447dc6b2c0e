// @module-tag unit
// Acquires with `waitAfterLossMs`, after three of five nodes have restarted without their data, in virtual time.
import { expect, it } from 'vitest'
import { createVirtualQuorum, expectStoreError, TTL_MS } from '../virtual-quorum.js'

/** Claim a holds the key, but only nodes 3 and 4 still have its lease. */
async function setUpMajorityLoss() {
  const { clock, client, servers } = createVirtualQuorum(5, undefined, { waitAfterLossMs: TTL_MS })
  await client().acquireOrThrow('a')
  await clock.advance(1)

  for (const server of servers.slice(0, 3)) server.restartEmpty()
  return { clock, servers, contender: client() }
}

it('after a majority has lost a lease, every acquire fails until waitAfterLossMs has passed', async () => {
  const { clock, contender } = await setUpMajorityLoss()
  expectStoreError(await contender.acquire('at once'), 'none')

  await clock.advance(TTL_MS - 1)
  expectStoreError(await contender.acquire('in the last millisecond'), 'none')

  await clock.advance(1)
  expect(await contender.acquire('afterwards')).toMatchObject({ is: 'granted' })
})

it("a restarted node that receives the holder's request again counts towards a refusal", async () => {
  const { servers, contender } = await setUpMajorityLoss()
  await servers[0]?.connect().acquire(contender.makeAcquireRequest('a'))

  expect(await contender.acquire('b')).toMatchObject({ is: 'held', holder: 'holder of a' })
})
