// A process whose work keeps failing steps aside, so that healthy processes get its partitions. In these tests, a
// running call of `partitions.run` keeps one of those partitions from moving. The tests run in virtual time.
import { expect, it } from 'vitest'
import { Cluster, type Node } from '../cluster.js'
import { HOUR, MINUTE, SECOND, sleepOn } from '../health/observed-cluster.js'

/**
 * Two processes own four partitions each. One of them starts a call that takes `callMs`, and then its work begins to
 * throw. Returns when the healthy process has taken over all partitions except the one with that call.
 */
async function setUp(callMs: number) {
  const cluster = new Cluster()
  const brokenNode = cluster.start()
  const failingNodes = new Set<Node>()
  const join = (node: Node) =>
    node.leases.partition('orders', { count: 8, settleMs: SECOND }, async ({ signal }) => {
      while (!signal.aborted) {
        await sleepOn(node, SECOND)
        if (failingNodes.has(node)) throw new Error('broken')
      }
    })
  const broken = join(brokenNode)
  const healthy = join(cluster.start())
  await cluster.advanceUntil(() => broken.owned.length === 4 && healthy.owned.length === 4)

  // Each call gets a different id of the same partition, so that the calls can overlap.
  const ids = Array.from({ length: 1_000 }, (_, id) => id).filter((id) => broken.partitionOf(id) === broken.owned[0])
  const startCall = (): void => void broken.run(ids.pop() ?? 0, () => sleepOn(brokenNode, callMs)).catch(() => {})
  startCall()

  failingNodes.add(brokenNode)
  await cluster.advanceUntil(() => healthy.owned.length === 7)
  return { cluster, brokenNode, broken, healthy, startCall, recover: () => failingNodes.clear() }
}

it('a recovered process with a hung call rejoins when no other process is left, even after failed polls', async () => {
  const { cluster, brokenNode, broken, healthy, recover } = await setUp(HOUR)

  recover()
  brokenNode.network.next('inspect', ...Array(4).fill({ dropBefore: 'error' }))
  await cluster.advance(20 * SECOND)
  expect(broken.owned).toEqual([])

  // The hung call still blocks the eighth partition.
  await cluster.advanceUntilSettled(healthy.stop())
  await cluster.advanceUntil(() => broken.owned.length === 7, 10 * SECOND)
})

it('a broken process with a hung call takes no partition back from a healthy one', async () => {
  const { cluster, healthy } = await setUp(HOUR)

  // `advanceUntil` rejects if its condition was never true.
  await expect(cluster.advanceUntil(() => healthy.owned.length < 7, MINUTE)).rejects.toThrow('not within')
})

it('a broken process hands its last partition over, although slow calls keep arriving', async () => {
  const { cluster, healthy, startCall } = await setUp(30 * SECOND)

  for (let second = 0; second < 60; second++) cluster.clock.setTimer(second * SECOND, startCall)

  await cluster.advanceUntil(() => healthy.owned.length === 8, MINUTE)
})

it('a broken process with a hung call stops polling after stop, although stop times out', async () => {
  const { cluster, brokenNode, broken } = await setUp(HOUR)

  await expect(cluster.advanceUntilSettled(broken.stop())).rejects.toMatchObject({ code: 'DRAIN_TIMEOUT' })
  const pollsAtStop = brokenNode.network.callsOf('inspect').length
  await cluster.advance(10 * SECOND)

  expect(brokenNode.network.callsOf('inspect')).toHaveLength(pollsAtStop)
})
