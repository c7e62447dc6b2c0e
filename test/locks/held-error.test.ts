// The message of `LeaseHeldError` explains why the key could not be acquired, and what the caller can do about it. Each
// `cluster.start()` adds a simulated process with its own client.
import { beforeEach, expect, it } from 'vitest'
import type { AcquireOptions, LeaseHeldError } from '../../src/index.js'
import { Cluster, type Node } from '../tasks/cluster.js'

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

const catchAcquireError = ({ leases }: Node, options: AcquireOptions = {}): Promise<LeaseHeldError> =>
  cluster.advanceUntilSettled(leases.acquire('k', { waitMs: 0, ...options }).catch((error) => error))

it('LeaseHeldError says how long another process has held the key', async () => {
  await cluster.advanceUntilSettled(cluster.start().leases.acquire('k'))
  await cluster.advance(300_000)

  const { message, heldMs } = await catchAcquireError(cluster.start())

  expect(message).toMatch(
    /has had it for 5 min; the lease expires in \d+ ms unless renewed\. Try again later.*longer wait$/,
  )
  expect(heldMs).toBeCloseTo(300_000, -2) // within 50 ms
})

it('LeaseHeldError points out a hold that is nested in a hold of the same key', async () => {
  const { leases } = cluster.start()

  const nestedHolds = leases.hold('k', () => leases.hold('k', () => {}))

  // The inner hold gives up after the default waitMs of 10 s.
  await expect(cluster.advanceUntilSettled(nestedHolds)).rejects.toThrow(
    /has had it for 10 s.*nested in a hold of the same key/,
  )
})

it('if an independent caller of the same client holds the key, LeaseHeldError first advises a longer wait', async () => {
  const node = cluster.start()
  await cluster.advanceUntilSettled(node.leases.acquire('k'))

  const { message } = await catchAcquireError(node, { waitMs: 1_000 })

  expect(message).toMatch(/This client holds the key itself\. Try again later, or allow a longer wait, unless/)
})

it("after a forced revoke, the old holder's LeaseHeldError blames the ended lease, not a nested hold", async () => {
  const { leases } = cluster.start()
  await cluster.advanceUntilSettled(leases.acquire('k'))

  // The holder learns of the revoke only at its next renewal. Until then, its own callers still wait for the key.
  await cluster.advanceUntilSettled(cluster.start().leases.revoke('k', { force: true }))

  await expect(cluster.advanceUntilSettled(leases.hold('k', () => {}))).rejects.toThrow(
    /renewed\. That lease .* ended in the store\. Try again later$/,
  )
})

it.each(['this client', 'another client'])(
  'LeaseHeldError says that the semaphore is full if %s holds all permits',
  async (permitHolder) => {
    const node = cluster.start()
    for (let i = 0; i < 2; i++) await cluster.advanceUntilSettled(node.leases.acquire('k', { limit: 2 }))

    const { message } = await catchAcquireError(permitHolder === 'this client' ? node : cluster.start(), { limit: 2 })

    expect(message).toMatch(/The semaphore is full: all 2 permits are taken\. Try again later.*longer wait$/)
  },
)

it('if inspecting the key hangs, LeaseHeldError omits the details and is delayed by about 250 ms at most', async () => {
  await cluster.advanceUntilSettled(cluster.start().leases.acquire('k'))
  const node = cluster.start()
  node.network.hang('inspect')

  expect(await catchAcquireError(node)).toMatchObject({ code: 'LEASE_HELD', heldMs: undefined })
  expect(cluster.time.nowMs).toBeLessThan(260)
})
