// Schedules and elections on a quorum whose nodes have different records, because writes reached only some of them. A
// schedule keeps its progress under `<name>#last`, and pauses and requests under `<name>#ctrl`. Both are ten-year
// leases, so the claims that partial writes leave behind do not expire. The tests run in virtual time.
import { beforeEach, describe, expect, it } from 'vitest'
import { type ClientOptions, StoreError } from '../../src/index.js'
import { mergeRecords } from '../../src/stores/quorum/leases/inspect.js'
import { createGate } from '../client/fixture.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { untilAborted } from './cluster.js'
import { DAY, MINUTE, msSinceMidnight, SECOND } from './health/observed-cluster.js'
import { ALL_NODES, SplitQuorum } from './split-quorum.js'

/** Each worker schedules `mail` for every minute. `runMinutes` receives the scheduled minute of each run. */
function setUp(nodeCount: number, options: Partial<ClientOptions> = {}) {
  const quorum = new SplitQuorum(nodeCount)
  const runMinutes: number[] = []
  const startWorker = (onRun?: () => void) => {
    const worker = quorum.startClient(options)
    worker.leases.schedule('mail', MINUTE, ({ scheduledFor }) => {
      runMinutes.push(msSinceMidnight(scheduledFor) / MINUTE)
      onRun?.()
    })
    return worker
  }
  return { quorum, runMinutes, startWorker }
}

// Silences the warning that each client prints when it starts a schedule on a quorum.
beforeEach(() => void captureWarnings())

describe('a schedule on a quorum', () => {
  it.each([
    [5, ['234', '123', '012']],
    [4, ['123', '012', '013']],
  ])('on %i nodes, no run is repeated after three writes reach only the nodes %j', async (nodeCount, nodeSets) => {
    const { quorum, runMinutes, startWorker } = setUp(nodeCount)
    quorum.outageFault = { fail: new StoreError('the node is down', { outcome: 'unknown' }), delayBeforeMs: 5 }
    const workers = [startWorker(), startWorker()]
    await quorum.advance(1.5 * MINUTE)

    // Each write takes the next set of nodes, and its worker reaches all nodes again 8 s later.
    const remainingNodeSets = [...nodeSets]
    for (const worker of workers) {
      worker.onWrite = () => {
        worker.reachableNodes = remainingNodeSets.shift() ?? worker.reachableNodes
        quorum.clock.setTimer(8 * SECOND, () => (worker.reachableNodes = ALL_NODES))
      }
    }
    await quorum.advance(4 * MINUTE)

    expect(runMinutes).toEqual([...new Set(runMinutes)])
    expect(runMinutes).toContain(5)
  })

  it.each([3, 4, 5])(
    'if all %i nodes have different records, the error names the revoke command that restarts the schedule',
    async (nodeCount) => {
      const { quorum, runMinutes, startWorker } = setUp(nodeCount, { prefix: 'app:' })
      startWorker()
      await quorum.advance(1.5 * MINUTE)

      await quorum.divergeRecord('app:mail#last')
      await quorum.advanceUntil(() => quorum.refusedWrites === 1)
      await quorum.advance(100)
      expect(quorum.errorsAdvisingRevoke, 'the first write frees a node, which may be enough').toEqual([])

      await quorum.advance(1.5 * MINUTE)
      expect(runMinutes).toEqual([1])
      expect(quorum.errorsAdvisingRevoke[0]).toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'none',
        permanent: true,
        message: expect.stringContaining("holdfast revoke 'app:mail#last' --force"),
      })

      await quorum.forceRevoke('app:mail#last')
      await quorum.advance(2 * MINUTE)
      expect(runMinutes.slice(-2)).toEqual([4, 5])
    },
  )

  it.each([
    ['app:', "'app:mail#ctrl'"],
    // A key that contains a password is replaced by a placeholder.
    ['redis://app:secret@host/', 'KEY'],
  ])(
    'with the prefix %s, pause advises revoking %s once the conflicting claims are ten seconds old',
    async (prefix, keyArgument) => {
      const { quorum, startWorker } = setUp(3, { prefix })
      const { leases } = startWorker()
      await quorum.advanceUntilSettled(leases.runNow('mail')) // creates the control record
      await quorum.advance(SECOND)

      // New claims could belong to writes that are still in progress.
      await quorum.divergeRecord(`${prefix}mail#ctrl`)
      await expect(quorum.advanceUntilSettled(leases.pause('mail'))).rejects.toThrow('Try again')

      await quorum.advance(10 * SECOND)
      const { message } = await quorum.advanceUntilSettled(leases.pause('mail').catch((error) => error))
      expect(message).toContain(`holdfast revoke ${keyArgument} --force`)
      expect(message).not.toContain('secret')

      await quorum.forceRevoke(`${prefix}mail#ctrl`)
      expect(await quorum.advanceUntilSettled(leases.pause('mail'))).toBe(true)
    },
  )

  it.each([3, 5])('on %i healthy nodes, a client that loses a write race is not told to revoke', async (nodeCount) => {
    const { quorum, startWorker } = setUp(nodeCount, { ttlMs: 30 * SECOND })
    // With random delays, concurrent writes reach the nodes in different orders.
    quorum.maxLagMs = 30
    const workers = Array.from({ length: 4 }, () => startWorker())

    for (const action of ['runNow', 'pause', 'resume'] as const) {
      await quorum.advance(15 * SECOND)
      await quorum.advanceUntilSettled(Promise.all(workers.map(({ leases }) => leases[action]('mail'))))
    }

    expect(quorum.refusedWrites).toBeGreaterThan(0)
    expect(quorum.errorsAdvisingRevoke).toEqual([])
  })

  it('a pause whose write arrives long after another client has created the record returns false', async () => {
    const { quorum, startWorker } = setUp(3)
    const { leases } = startWorker()
    await quorum.advance(SECOND)
    // Both clients read that there is no record. By the time of the slow write, the other client's claim is more than
    // ten seconds old, like one that a partial write has left behind.
    const slowClient = quorum.startClient({ ttlMs: 10 * MINUTE, callTimeoutMs: MINUTE })
    slowClient.onWrite = () => new Promise<void>((resolve) => quorum.clock.setTimer(15 * SECOND, resolve))

    const [slowResult, fastResult] = await quorum.advanceUntilSettled(
      Promise.all([slowClient.leases.pause('mail'), leases.pause('mail')]),
    )

    expect(slowResult).toBe(false)
    expect(fastResult).toBe(true)
  })

  it('a pause succeeds although short locks on the same key refuse its first write', async () => {
    const { quorum, startWorker } = setUp(3)
    startWorker()
    await quorum.advance(SECOND)

    // Between the operator's read and its write, each node grants the key to a different claim for 100 ms.
    const operator = quorum.startClient()
    operator.onWrite = async () => {
      operator.onWrite = undefined
      for (const [index, node] of quorum.nodes.entries())
        await node.acquire({ key: 'mail#ctrl', claim: `lock-${index}`, holder: 'other', ttlMs: 100 })
    }

    expect(await quorum.advanceUntilSettled(operator.leases.pause('mail'))).toBe(true)
  })

  it("without a majority, a merged record has the highest token's meta and the most frequent claim", async () => {
    // The nodes have the versions 1, 1, 2, 3 and 4. A higher version has a higher token.
    const { nodes } = new SplitQuorum(5)
    const records = []
    for (const [index, node] of nodes.entries()) {
      const version = Math.max(1, index)
      const request = { key: 'k', claim: `v${version}`, holder: 'a', ttlMs: 3_650 * DAY, meta: version }
      await node.acquire({ ...request, tokenFloor: 2 ** 52 + version })
      records.push(await node.inspect('k'))
    }

    // The last argument is the number of nodes that must agree.
    expect(mergeRecords('k', records, 3)).toMatchObject({ state: 'free', claim: 'v1', meta: 4 })

    // In the other cases, the meta comes from the most frequent record too.
    const releasedRecords = records.map((record) => record && { ...record, state: 'free' as const })
    expect(mergeRecords('k', releasedRecords, 2)?.meta, 'enough nodes agree').toBe(1)
    const lockRecords = records.map((record) => record && { ...record, ttlMs: MINUTE })
    expect(mergeRecords('k', lockRecords, 3)?.meta, 'an ordinary lock').toBe(1)
  })

  it("no run is repeated if a frozen worker's stale write has the highest token", async () => {
    const { quorum, runMinutes, startWorker } = setUp(3)

    // The first worker starts the run of minute 1, and freezes before it can record the end.
    const thawGate = createGate()
    const frozenWorker = startWorker(
      () => void Object.assign(frozenWorker, { reachableNodes: '', onWrite: () => thawGate.promise }),
    )
    await quorum.advanceUntil(() => runMinutes.length === 1)

    // The second worker records the start of minute 2 on nodes 1 and 2, but its end only on node 1.
    const secondWorker = startWorker(() => {
      secondWorker.onWrite = () => quorum.disconnectAfterWrite(secondWorker, '1')
    })
    secondWorker.reachableNodes = '12'
    await quorum.advanceUntil(() => runMinutes.length === 2)
    await quorum.advance(100)

    // The stale write arrives last, and only on node 0. Now each node has a different record.
    quorum.disconnectAfterWrite(frozenWorker, '0')
    thawGate.open()
    await quorum.advance(4 * SECOND)
    const records = await Promise.all(quorum.nodes.map((node) => node.inspect('mail#last')))
    expect(new Set(records.map((record) => record?.claim)).size).toBe(3)

    startWorker()
    await quorum.advance(15 * SECOND)
    expect(runMinutes).toEqual([1, 2])
  })

  it('runs resume by themselves after one node misses a write and a later write reaches only a minority', async () => {
    const { quorum, runMinutes, startWorker } = setUp(3)
    quorum.outageFault = { dropBefore: 'error', delayBeforeMs: 5 }
    const worker = startWorker()
    await quorum.advance(1.5 * MINUTE)

    // Node 0 misses the run of minute 2, and the first write of minute 3 reaches only node 1.
    worker.reachableNodes = '12'
    await quorum.advance(MINUTE)
    worker.onWrite = () => Object.assign(worker, { reachableNodes: '1', onWrite: undefined })
    await quorum.advance(MINUTE)

    worker.reachableNodes = ALL_NODES
    await quorum.advance(2 * MINUTE)

    expect(runMinutes.slice(-2)).toEqual([4, 5])
  })
})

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
    await quorum.advance(11 * SECOND) // A schedule would advise a revoke for claims that are over ten seconds old.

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
    expect(quorum.errorsAdvisingRevoke).toEqual([])
  })

  it('leases.partition throws, so the nodes can never disagree about the assignment of partitions', () => {
    expect(() => new SplitQuorum(nodeCount).startClient().leases.partition('orders', { count: 2 })).toThrow(
      'must support limit',
    )
  })
})
