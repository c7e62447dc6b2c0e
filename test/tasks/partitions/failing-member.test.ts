// A process whose work fails gives up its partitions, while a call of `run` holds one of them back. In virtual time.
import { expect, it } from 'vitest'
import { Cluster, type Node } from '../cluster.js'
import { HOUR, MINUTE, SECOND, sleepOn } from '../health/observed-cluster.js'

/** Two processes with four partitions each. The work of `sick` has just begun to throw, during a call of `callMs`. */
async function setUp(callMs: number) {
  const cluster = new Cluster()
  const node = cluster.start()
  const failing = new Set<Node>()
  const join = (own: Node) =>
    own.leases.partition('orders', { count: 8, settleMs: SECOND }, async ({ signal }) => {
      while (!signal.aborted) {
        await sleepOn(own, SECOND)
        if (failing.has(own)) throw new Error('broken')
      }
    })
  const [sick, healthy] = [join(node), join(cluster.start())]
  await cluster.advanceUntil(() => sick.owned.length === 4 && healthy.owned.length === 4)
  const ids = Array.from({ length: 1_000 }, (_, id) => id).filter((id) => sick.partitionOf(id) === sick.owned[0])
  const call = (): void => void sick.run(ids.pop() ?? 0, () => sleepOn(node, callMs)).catch(() => {})
  call()
  failing.add(node)
  await cluster.advanceUntil(() => healthy.owned.length === 7)
  return { cluster, node, sick, healthy, call, recover: () => failing.clear() }
}

it('a process with a hung call rejoins when no other process is left, also after a failed poll', async () => {
  const { cluster, node, sick, healthy, recover } = await setUp(HOUR)
  recover()
  node.network.next('inspect', ...Array(4).fill({ dropBefore: 'error' }))
  await cluster.advance(20 * SECOND)
  expect(sick.owned).toEqual([])
  await cluster.advanceUntilSettled(healthy.stop())
  await cluster.advanceUntil(() => sick.owned.length === 7, 10 * SECOND)
})

it('a broken process with a hung call takes no partition back from a healthy one', async () => {
  const { cluster, healthy } = await setUp(HOUR)
  await expect(cluster.advanceUntil(() => healthy.owned.length < 7, MINUTE)).rejects.toThrow('not within')
})

it('a broken process hands its last partition over, although slow calls keep arriving', async () => {
  const { cluster, healthy, call } = await setUp(30 * SECOND)
  for (let second = 0; second < 60; second++) cluster.clock.setTimer(second * SECOND, call)
  await cluster.advanceUntil(() => healthy.owned.length === 8, MINUTE)
})

it('a process with a hung call polls no more once it is stopped', async () => {
  const { cluster, node, sick } = await setUp(HOUR)
  await expect(cluster.advanceUntilSettled(sick.stop())).rejects.toMatchObject({ code: 'DRAIN_TIMEOUT' })
  const polls = node.network.callsOf('inspect').length
  await cluster.advance(10 * SECOND)
  expect(node.network.callsOf('inspect')).toHaveLength(polls)
})
