// A schedule on a quorum, where a node that was down still has an old version of the job's note.
import { expect, it } from 'vitest'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { quorumStore } from '../../../src/stores/quorum/index.js'
import { faultyStore, seededRandom } from '../../../src/testing/index.js'
import { Cluster, MIDNIGHT } from '../cluster.js'

it('a job runs once for each time while the nodes of a quorum are down one after another', async () => {
  const cluster = new Cluster()
  const { clock } = cluster
  const nodes = [0, 1, 2].map(() => faultyStore(memoryStore({ clock }), { clock }))
  const minutes: number[] = []
  for (const seed of [1, 2]) {
    cluster.store = quorumStore(nodes, { clock, random: seededRandom(seed) })
    cluster.start().leases.schedule('report', 60_000, (run) => minutes.push((+run.scheduledFor - MIDNIGHT) / 60_000))
  }
  await cluster.advance(30_000)
  for (const node of [...nodes, ...nodes]) {
    node.always('any', { dropBefore: 'error' })
    await cluster.advance(120_000)
    node.heal()
    await cluster.advance(60_000)
  }
  expect(minutes).toEqual(Array.from({ length: 18 }, (_, i) => i + 1))
})
