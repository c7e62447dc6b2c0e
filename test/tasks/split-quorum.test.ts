// Elections on a quorum whose nodes have different records of past terms, because writes reached only some of them. The
// tests run in virtual time.
import { describe, expect, it } from 'vitest'
import { untilAborted } from './cluster.js'
import { SECOND } from './health/observed-cluster.js'
import { ALL_NODES, SplitQuorum } from './split-quorum.js'

describe.each([3, 5])('on a quorum of %i nodes', (nodeCount) => {
  it('an election fails over safely in a network partition, although the nodes disagree about past terms', async () => {
    const quorum = new SplitQuorum(nodeCount)
    const clients = [quorum.startClient(), quorum.startClient()]
    const terms: { token: number; leaderCount: number }[] = []
    const tasks = clients.map(({ leases }) =>
      leases.elect('mailer', (lease) => {
        terms.push({ token: lease.token, leaderCount: tasks.filter((task) => task.lease?.held).length })
        return untilAborted(lease)
      }),
    )
    await quorum.advance(SECOND)
    await quorum.divergeRecord('mailer#terms')

    // Twice, the leader is left with a minority of the nodes, while the other candidate reaches the majority.
    const majority = Math.ceil(nodeCount / 2)
    for (const termCount of [2, 3]) {
      for (const [index, client] of clients.entries())
        client.reachableNodes = tasks[index]?.lease?.held ? ALL_NODES.slice(majority) : ALL_NODES.slice(0, majority)
      await quorum.advanceUntil(() => terms.length === termCount)
    }
    for (const client of clients) client.reachableNodes = ALL_NODES
    await quorum.advanceUntilSettled(Promise.all(tasks.map((task) => task.stop())))

    const tokens = terms.map(({ token }) => token)
    expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => a - b))
    expect(terms.map(({ leaderCount }) => leaderCount)).toEqual([1, 1, 1])
    expect(quorum.events('work-failed')).toEqual([])
  })

  it('leases.partition throws, so the nodes can never disagree about the assignment of partitions', () => {
    expect(() => new SplitQuorum(nodeCount).startClient().leases.partition('orders', { count: 2 })).toThrow(
      'must support limit',
    )
  })
})
