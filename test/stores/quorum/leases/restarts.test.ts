// What `waitAfterLossMs` answers after three of five nodes have restarted without their data, in virtual time.
import { expect, it } from 'vitest'
import { createVirtualQuorum, expectStoreError, TTL_MS } from '../virtual-quorum.js'

async function lostByMajority() {
  const { clock, client, servers } = createVirtualQuorum(5, undefined, { waitAfterLossMs: TTL_MS })
  await client().acquireOrThrow('a')
  await clock.advance(1)
  for (const server of servers.slice(0, 3)) server.restartEmpty()
  return { clock, servers, other: client() }
}

it('after a majority has lost a lease, every acquire fails until waitAfterLossMs has passed', async () => {
  const { clock, other } = await lostByMajority()
  expectStoreError(await other.acquire('at once'), 'none')
  await clock.advance(TTL_MS - 1)
  expectStoreError(await other.acquire('in the last millisecond'), 'none')
  await clock.advance(1)
  expect(await other.acquire('afterwards')).toMatchObject({ is: 'granted' })
})

it("a restarted node that receives the holder's request again counts towards a refusal", async () => {
  const { servers, other } = await lostByMajority()
  await servers[0]?.connect().acquire(other.makeAcquireRequest('a'))
  expect(await other.acquire('b')).toMatchObject({ is: 'held', holder: 'holder of a' })
})
