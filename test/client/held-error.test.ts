// `LeaseHeldError` tells why the key could not be acquired.
import { beforeEach, expect, it } from 'vitest'
import type { AcquireOptions, LeaseHeldError } from '../../src/index.js'
import { Cluster, type Node } from '../tasks/cluster.js'

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

const refusal = ({ leases }: Node, options: AcquireOptions = {}): Promise<LeaseHeldError> =>
  cluster.advanceUntilSettled(leases.acquire('k', { waitMs: 0, ...options }).catch((error) => error))

it('the error says how long another process has had the key', async () => {
  await cluster.advanceUntilSettled(cluster.start().leases.acquire('k'))
  await cluster.advance(300_000)
  const { message, heldMs } = await refusal(cluster.start())
  expect(message).toMatch(
    /has had it for 5 min; the lease expires in \d+ ms unless renewed\. Try again later.*longer wait$/,
  )
  expect(heldMs).toBeCloseTo(300_000, -2)
})

it('the error names a nested hold', async () => {
  const { leases } = cluster.start()
  const nested = leases.hold('k', () => leases.hold('k', () => {}))
  await expect(cluster.advanceUntilSettled(nested)).rejects.toThrow(
    /has had it for 10 s.*nested in a hold of the same key/,
  )
})

it('if an independent caller of the same client has the key, the error first advises a longer wait', async () => {
  const node = cluster.start()
  await cluster.advanceUntilSettled(node.leases.acquire('k'))
  const { message } = await refusal(node, { waitMs: 1_000 })
  expect(message).toMatch(/This client holds the key itself\. Try again later, or allow a longer wait, unless/)
})

it('after a forced revocation, the error of the old holder names that cause instead of a nested hold', async () => {
  const { leases } = cluster.start()
  await cluster.advanceUntilSettled(leases.acquire('k'))
  await cluster.advanceUntilSettled(cluster.start().leases.revoke('k', { force: true }))
  await expect(cluster.advanceUntilSettled(leases.hold('k', () => {}))).rejects.toThrow(
    /renewed\. That lease .* ended in the store\. Try again later$/,
  )
})

it.each(['this client', 'another client'])('the error names a semaphore that %s has filled', async (holder) => {
  const node = cluster.start()
  for (let i = 0; i < 2; i++) await cluster.advanceUntilSettled(node.leases.acquire('k', { limit: 2 }))
  const { message } = await refusal(holder === 'this client' ? node : cluster.start(), { limit: 2 })
  expect(message).toMatch(/The semaphore is full: all 2 permits are taken\. Try again later.*longer wait$/)
})

it('a store that does not tell the details delays the error by a quarter of a second at most', async () => {
  await cluster.advanceUntilSettled(cluster.start().leases.acquire('k'))
  const node = cluster.start()
  node.network.hang('inspect')
  expect(await refusal(node)).toMatchObject({ code: 'LEASE_HELD', heldMs: undefined })
  expect(cluster.time.nowMs).toBeLessThan(260)
})
