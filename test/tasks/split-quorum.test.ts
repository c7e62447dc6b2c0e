// Tasks on a quorum whose nodes have different records, because writes reached only some of them. In virtual time.
import { beforeEach, describe, expect, it } from 'vitest'
import { type ClientOptions, StoreError } from '../../src/index.js'
import { mergeRecords } from '../../src/stores/quorum/leases/inspect.js'
import { createGate } from '../client/fixture.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { untilAborted } from './cluster.js'
import { DAY, MINUTE, msSinceMidnight, SECOND } from './health/observed-cluster.js'
import { ALL_NODES, SplitQuorum } from './split-quorum.js'

function setUp(size: number, options: Partial<ClientOptions> = {}) {
  const world = new SplitQuorum(size)
  const minutes: number[] = []
  const worker = (onRun?: () => void) => {
    const link = world.startClient(options)
    link.leases.schedule('mail', MINUTE, ({ scheduledFor }) => {
      minutes.push(msSinceMidnight(scheduledFor) / MINUTE)
      onRun?.()
    })
    return link
  }
  return { world, minutes, worker }
}

// Each client warns of its schedule on a quorum.
beforeEach(() => void captureWarnings())

describe('a schedule', () => {
  it.each([
    [5, ['234', '123', '012']],
    [4, ['123', '012', '013']],
  ])('on %i nodes, no time runs twice after writes that reach the nodes %j', async (size, plan) => {
    const { world, minutes, worker } = setUp(size)
    world.outage = { fail: new StoreError('the node is down', { outcome: 'unknown' }), delayBeforeMs: 5 }
    const links = [worker(), worker()]
    await world.advance(1.5 * MINUTE)
    const left = [...plan]
    for (const link of links) {
      link.onWrite = () => {
        link.reached = left.shift() ?? link.reached
        world.clock.setTimer(8 * SECOND, () => (link.reached = ALL_NODES))
      }
    }
    await world.advance(4 * MINUTE)
    expect(minutes).toEqual([...new Set(minutes)])
    expect(minutes).toContain(5)
  })

  it.each([3, 4, 5])('if %i nodes disagree, a worker names the command that restarts the schedule', async (size) => {
    const { world, minutes, worker } = setUp(size, { prefix: 'app:' })
    worker()
    await world.advance(1.5 * MINUTE)
    await world.divergeRecord('app:mail#last')
    await world.advanceUntil(() => world.lostWrites === 1)
    await world.advance(100)
    expect(world.errorsAdvisingRevoke, 'the first write frees a node, which may be enough').toEqual([])
    await world.advance(1.5 * MINUTE)
    expect(minutes).toEqual([1])
    const message = expect.stringContaining("holdfast revoke 'app:mail#last' --force")
    expect(world.errorsAdvisingRevoke[0]).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      permanent: true,
      message,
    })
    await world.forceRevoke('app:mail#last')
    await world.advance(2 * MINUTE)
    expect(minutes.slice(-2)).toEqual([4, 5])
  })

  it.each([
    ['app:', "'app:mail#ctrl'"],
    ['redis://app:secret@host/', 'KEY'],
  ])('with the prefix %s, pause advises to revoke %s once the claims are ten seconds old', async (prefix, word) => {
    const { world, worker } = setUp(3, { prefix })
    const { leases } = worker()
    await world.advanceUntilSettled(leases.runNow('mail'))
    await world.advance(SECOND)
    await world.divergeRecord(`${prefix}mail#ctrl`)
    await expect(world.advanceUntilSettled(leases.pause('mail'))).rejects.toThrow('Try again')
    await world.advance(10 * SECOND)
    const { message } = await world.advanceUntilSettled(leases.pause('mail').catch((error) => error))
    expect(message).toContain(`holdfast revoke ${word} --force`)
    expect(message).not.toContain('secret')
    await world.forceRevoke(`${prefix}mail#ctrl`)
    expect(await world.advanceUntilSettled(leases.pause('mail'))).toBe(true)
  })

  it.each([3, 5])('on %i healthy nodes, no loser of a race is told to revoke a record', async (size) => {
    const { world, worker } = setUp(size, { ttlMs: 30 * SECOND })
    world.lagMs = 30
    const links = Array.from({ length: 4 }, () => worker())
    for (const action of ['runNow', 'pause', 'resume'] as const) {
      await world.advance(15 * SECOND)
      await world.advanceUntilSettled(Promise.all(links.map(({ leases }) => leases[action]('mail'))))
    }
    expect([world.lostWrites > 0, world.errorsAdvisingRevoke]).toEqual([true, []])
  })

  it('a first write that arrives long after that of a rival is only a lost race', async () => {
    const { world, worker } = setUp(3)
    const { leases } = worker()
    await world.advance(SECOND)
    const slow = world.startClient({ ttlMs: 10 * MINUTE, callTimeoutMs: MINUTE })
    slow.onWrite = () => new Promise<void>((resolve) => world.clock.setTimer(15 * SECOND, resolve))
    expect(await world.advanceUntilSettled(Promise.all([slow.leases.pause('mail'), leases.pause('mail')]))).toEqual([
      false,
      true,
    ])
  })

  it('a pause succeeds after a refusal by a short lock of the same key', async () => {
    const { world, worker } = setUp(3)
    worker()
    await world.advance(SECOND)
    const operator = world.startClient()
    operator.onWrite = async () => {
      operator.onWrite = undefined
      for (const [index, node] of world.nodes.entries())
        await node.acquire({ key: 'mail#ctrl', claim: `lock-${index}`, holder: 'other', ttlMs: 100 })
    }
    expect(await world.advanceUntilSettled(operator.leases.pause('mail'))).toBe(true)
  })

  it('without a majority, a record has the data of the highest token, and the most frequent claim', async () => {
    const { nodes } = new SplitQuorum(5)
    const records = []
    for (const [index, node] of nodes.entries()) {
      const version = Math.max(1, index)
      const request = { key: 'k', claim: `v${version}`, holder: 'a', ttlMs: 3_650 * DAY, meta: version }
      await node.acquire({ ...request, tokenFloor: 2 ** 52 + version })
      records.push(await node.inspect('k'))
    }
    expect(mergeRecords('k', records, 3)).toMatchObject({ state: 'free', claim: 'v1', meta: 4 })
    const released = records.map((record) => record && { ...record, state: 'free' as const })
    expect(mergeRecords('k', released, 2)?.meta, 'enough nodes agree').toBe(1)
    const locks = records.map((record) => record && { ...record, ttlMs: MINUTE })
    expect(mergeRecords('k', locks, 3)?.meta, 'an ordinary lock').toBe(1)
  })

  it("a frozen worker's outdated write with the highest token repeats no run", async () => {
    const { world, minutes, worker } = setUp(3)
    const thawed = createGate()
    const frozen = worker(() => void Object.assign(frozen, { reached: '', onWrite: () => thawed.promise }))
    await world.advanceUntil(() => minutes.length === 1)
    const second = worker(() => {
      second.onWrite = () => world.disconnectAfterWrite(second, '1')
    })
    second.reached = '12'
    await world.advanceUntil(() => minutes.length === 2)
    await world.advance(100)
    world.disconnectAfterWrite(frozen, '0')
    thawed.open()
    await world.advance(4 * SECOND)
    const records = await Promise.all(world.nodes.map((node) => node.inspect('mail#last')))
    expect(new Set(records.map((record) => record?.claim)).size).toBe(3)
    worker()
    await world.advance(15 * SECOND)
    expect(minutes).toEqual([1, 2])
  })

  it('a schedule recovers by itself from a missed write and one that a majority has rejected', async () => {
    const { world, minutes, worker } = setUp(3)
    world.outage = { dropBefore: 'error', delayBeforeMs: 5 }
    const link = worker()
    await world.advance(1.5 * MINUTE)
    link.reached = '12'
    await world.advance(MINUTE)
    link.onWrite = () => Object.assign(link, { reached: '1', onWrite: undefined })
    await world.advance(MINUTE)
    link.reached = ALL_NODES
    await world.advance(2 * MINUTE)
    expect(minutes.slice(-2)).toEqual([4, 5])
  })
})

describe.each([3, 5])('on %i nodes', (size) => {
  it('leaders follow each other through a network split, although the nodes disagree about past terms', async () => {
    const world = new SplitQuorum(size)
    const links = [world.startClient(), world.startClient()]
    const terms: { token: number; leaders: number }[] = []
    const tasks = links.map(({ leases }) =>
      leases.elect('mailer', (lease) => {
        terms.push({ token: lease.token, leaders: tasks.filter((task) => task.lease?.held).length })
        return untilAborted(lease)
      }),
    )
    await world.advance(SECOND)
    await world.divergeRecord('mailer#terms')
    await world.advance(11 * SECOND)
    const majority = Math.ceil(size / 2)
    for (const count of [2, 3]) {
      for (const [index, link] of links.entries())
        link.reached = tasks[index]?.lease?.held ? ALL_NODES.slice(majority) : ALL_NODES.slice(0, majority)
      await world.advanceUntil(() => terms.length === count)
    }
    for (const link of links) link.reached = ALL_NODES
    await world.advanceUntilSettled(Promise.all(tasks.map((task) => task.stop())))
    const tokens = terms.map(({ token }) => token)
    expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => a - b))
    expect([terms.map(({ leaders }) => leaders), world.errorsAdvisingRevoke]).toEqual([[1, 1, 1], []])
  })

  it('partitions are rejected, so the nodes can never disagree about a plan', () => {
    expect(() => new SplitQuorum(size).startClient().leases.partition('orders', { count: 2 })).toThrow(
      'must support limit',
    )
  })
})
