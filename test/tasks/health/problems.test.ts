// Incidents in virtual time: what the tasks record, and which problems a new reader finds in those records.
import { beforeEach, describe, expect, it } from 'vitest'
import { type Lease, StoreError } from '../../../src/index.js'
import { HealthReader } from '../../../src/tasks/health/health-reader.js'
import { MIDNIGHT, type Node, untilAborted } from '../cluster.js'
import { DAY, getClientContext, HOUR, MINUTE, ObservedCluster, SECOND, sleepOn } from './observed-cluster.js'

let world: ObservedCluster
beforeEach(() => {
  world = new ObservedCluster()
})

const fails = (message: string) => () => Promise.reject(new TypeError(message))
const close = (node: Node) => world.advanceUntilSettled(node.leases.close())

describe('a schedule', () => {
  it('keeps its pattern, its last ten runs and its last success, and is failed until a run succeeds', async () => {
    const node = world.start({ holder: 'a' })
    let runs = 0
    node.leases.schedule('job', { cron: '* * * * *', timezone: 'Asia/Tokyo' }, async () => {
      await sleepOn(node, 20 * SECOND)
      if (++runs > 1 && runs < 14) throw new TypeError(`no table ${runs}\n  at secret.js`)
    })
    await world.advanceTo(2.5 * MINUTE)
    expect(await world.watchProblems(11.4 * MINUTE, 7 * SECOND)).toEqual(['Run failed'])
    expect(await world.readProblems()).toEqual([
      'Run failed: 12 runs in a row have failed. The last failed on a: TypeError: no table 13',
    ])
    const facts = await world.readTaskStatus('schedule')
    expect(facts).toMatchObject({ pattern: '* * * * *', timezone: 'Asia/Tokyo', failuresInARow: 12 })
    expect(facts.lastSuccessMs).toBeCloseTo(MIDNIGHT + 80 * SECOND, -3)
    expect(facts.runs).toHaveLength(10)
    await world.advanceTo(14.95 * MINUTE)
    expect(await world.readProblems()).toEqual([])
    expect((await world.readTaskStatus('schedule')).runs.slice(0, 2)).toMatchObject([
      { outcome: 'ok', scheduledMs: MIDNIGHT + 14 * MINUTE, durationMs: 20 * SECOND, holder: 'a', error: undefined },
      { outcome: 'failed', error: 'TypeError: no table 13' },
    ])
  })

  it('is missed while a run hangs or no process is up, and failed after a crash', async () => {
    const node = world.start({ holder: 'a' })
    node.leases.schedule('job', MINUTE, () => new Promise(() => {}))
    await world.advanceTo(3.5 * MINUTE)
    expect(await world.readProblems()).toEqual([expect.stringMatching(/^Run missed: .* still in progress on a\.$/)])
    node.process.crash()
    await world.advance(MINUTE)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^Run failed: The last run was interrupted on a: its process died/),
      expect.stringMatching(/^Run missed: .* no process has started it\.$/),
    ])
  })

  it('whose run a shutdown cuts off is a problem only if no other run follows', async () => {
    const node = world.start()
    node.leases.schedule('job', HOUR, untilAborted)
    await world.advanceTo(HOUR + SECOND)
    await close(node)
    expect(await world.watchProblems(4 * MINUTE, 30 * SECOND)).toEqual([''])
    await world.advance(2 * MINUTE)
    expect(await world.readProblems()).toEqual([expect.stringMatching(/^Run failed: .* interrupted by a shutdown/)])
  })

  it('whose run a shutdown has cut off is no problem after a manual run has succeeded', async () => {
    const node = world.start()
    node.leases.schedule('job', '1 0 * * *', untilAborted)
    await world.advanceTo(MINUTE + SECOND)
    await close(node)
    await world.advance(6 * MINUTE)
    expect(await world.readProblems()).toEqual([expect.stringContaining('interrupted by a shutdown')])
    await world.operate('runNow')
    world.start().leases.schedule('job', '1 0 * * *', () => {})
    await world.advance(SECOND)
    expect(await world.readProblems()).toEqual([])
  })

  it('whose run is restarted by ten shutdowns is failed until the run finishes', async () => {
    const start = (): Node => {
      const node = world.start()
      const work = (run: Lease) => Promise.race([sleepOn(node, 10 * MINUTE), untilAborted(run)])
      node.leases.schedule('job', '1 0 * * *', { restartInterrupted: true }, work)
      return node
    }
    for (let starts = 1; starts < 10; starts++) {
      const node = start()
      await world.advance(2 * MINUTE)
      expect(await world.readProblems()).toEqual([])
      await close(node)
    }
    start()
    await world.advance(MINUTE)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^Run failed: None of the last 10 runs has finished/),
    ])
    await world.advance(10 * MINUTE)
    expect(await world.readProblems()).toEqual([])
  })

  it.each([false, true])('is missed when a request has waited an hour for a worker (paused: %s)', async (isPaused) => {
    const node = world.start()
    node.leases.schedule('job', DAY, () => {})
    await world.advance(SECOND)
    await close(node)
    if (isPaused) await world.operate('pause')
    await world.operate('runNow')
    await world.advance(59 * MINUTE)
    expect(await world.readProblems()).toEqual([])
    await world.advance(2 * MINUTE)
    expect(await world.readProblems()).toEqual(['Run missed: A requested run has waited 61 min for a worker.'])
    world.start().leases.schedule('job', DAY, () => {})
    await world.advance(SECOND)
    expect(await world.readProblems()).toEqual([])
  })

  it('is not missed while a request waits behind a long run, or for a moment after it', async () => {
    const node = world.start()
    node.leases.schedule('job', '1 0 * * *', { ttlMs: HOUR }, untilAborted)
    await world.advance(2 * MINUTE)
    await world.operate('runNow')
    await world.advance(1.1 * HOUR)
    expect(await world.readTaskStatus('schedule')).toMatchObject({
      requestedMs: expect.any(Number),
      runs: [{ outcome: 'running' }],
    })
    expect(await world.readProblems()).toEqual([])
    await close(node)
    expect(await world.readProblems()).toEqual([])
  })
})

describe('an election', () => {
  it('whose function throws everywhere has no leader at every read, until a leader lasts', async () => {
    let isBroken = true
    const work = (lease: Lease) => (isBroken ? fails('no mail server')() : untilAborted(lease))
    for (const holder of ['a', 'b', 'c']) world.start({ holder }).leases.elect('mailer', work)
    await world.advance(2 * MINUTE)
    expect(await world.watchProblems(2 * MINUTE)).toEqual(['No leader'])
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(
        /^No leader: No leader for 4 min\. The last leader, \w, failed: TypeError: no mail server$/,
      ),
    ])
    isBroken = false
    await world.advance(80 * SECOND)
    expect((await world.readTaskStatus('leader')).vacancy).toBeUndefined()
  })

  it('whose leaders are killed again and again keeps changing', async () => {
    for (let kill = 0; kill < 7; kill++) {
      const node = world.start()
      const task = node.leases.elect('mailer', untilAborted)
      await world.advanceUntil(() => task.lease)
      await world.advance(20 * SECOND)
      if (kill < 6) node.process.crash()
    }
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^Leader keeps changing: .* stopped renewing\.$/),
    ])
  })

  it('records how each term ended', async () => {
    const node = world.start()
    const works = [() => sleepOn(node, 2 * SECOND), fails('broken'), untilAborted, untilAborted, untilAborted]
    const task = node.leases.elect('mailer', (lease) => (works.shift() ?? untilAborted)(lease))
    await world.advanceUntil(() => works.length === 2)
    await world.advanceUntilSettled(world.observer.leases.revoke('mailer'))
    await world.advanceUntil(() => works.length === 1)
    node.network.always('renew', { dropBefore: 'error' })
    await world.advanceUntil(() => works.length === 0)
    await world.advanceUntilSettled(task.stop())
    node.process.crash()
    const { terms } = await world.readTaskStatus('leader')
    expect(terms.map(({ ending }) => ending)).toEqual(['stopped', 'lost', 'revoked', 'failed', 'returned'])
  })

  it('renews its record while a candidate lives, and loses it after a week without one', async () => {
    const node = world.start()
    node.leases.elect('mailer', { ttlMs: 10 * DAY }, untilAborted)
    await world.advance(7.5 * HOUR)
    expect((await world.store.inspect('mailer#terms'))?.remainingMs).toBeGreaterThan(6.9 * DAY)
    await close(node)
    await world.advance(6.9 * DAY)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^No leader: No leader for 6 days.* was stopped\.$/),
    ])
    await world.advance(0.2 * DAY)
    expect(await world.listKeys()).toEqual([])
  })

  it('leads and closes in time while every request for its record hangs', async () => {
    const faults = ({ request }: { request: unknown }) => ({ dropBefore: Object(request).key === 'mailer#terms' })
    const node = world.start({ faults })
    const task = node.leases.elect('mailer', untilAborted)
    expect(await world.advanceUntil(() => task.lease)).toBe(0)
    const closedMs = world.time.nowMs
    await close(node)
    expect(world.time.nowMs - closedMs).toBeCloseTo(SECOND, -1)
    expect(world.events('work-failed')).toEqual([])
  })

  it("leaves an application's lock of the record's key alone, and works with the longest name", async () => {
    const { leases } = world.start()
    const lock = await world.advanceUntilSettled(leases.acquire('mailer#terms'))
    const tasks = ['mailer', 'x'.repeat(world.store.capabilities.keyBytesMax)].map((name) =>
      leases.elect(name, untilAborted),
    )
    await world.advance(2 * MINUTE)
    expect([lock.held, ...tasks.map(({ lease }) => lease?.held)]).toEqual([true, true, true])
  })
})

describe('partitions', () => {
  it.each([0, 15 * SECOND])('have no owner at every read if one fails after %i ms everywhere', async (afterMs) => {
    let isBroken = true
    for (const node of [world.start(), world.start()]) {
      node.leases.partition('events', { count: 4 }, async (lease) => {
        if (lease.partition !== 3 || !isBroken) return untilAborted(lease)
        await sleepOn(node, afterMs)
        throw new Error('bad message')
      })
    }
    await world.advance(2 * MINUTE)
    expect(await world.watchProblems(2 * MINUTE, 5 * SECOND)).toEqual(['No owner'])
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^No owner: No owner for \d min: 1 of 4 partitions\. Partition 3 .*: Error: bad message$/),
    ])
    isBroken = false
    await world.advance(2 * MINUTE)
    expect(await world.readProblems()).toEqual([])
  })
})

it('a deploy of seven processes is no problem, but their absence is', async () => {
  const start = (): Node => {
    const node = world.start()
    node.leases.elect('mailer', untilAborted)
    node.leases.partition('events', { count: 4 })
    node.leases.schedule('job', 10 * SECOND, (run) => Promise.race([sleepOn(node, 6 * SECOND), untilAborted(run)]))
    return node
  }
  const nodes = Array.from({ length: 7 }, start)
  await world.advance(70 * SECOND)
  for (let replaced = 0; replaced < 7; replaced++) {
    nodes.push(start())
    const old = nodes.shift() as Node
    void old.leases.close().then(() => old.process.crash())
    expect(await world.watchProblems(20, 0)).toEqual([''])
    expect(await world.watchProblems(3 * SECOND, 500)).toEqual([''])
  }
  await world.advance(70 * SECOND)
  for (const node of nodes) await close(node)
  expect(await world.watchProblems(50 * SECOND, 10 * SECOND)).toEqual([''])
  await world.advance(30 * SECOND)
  expect(await world.watchProblems(1)).toEqual(['No leader,No owner,Run missed'])
})

describe('a reader', () => {
  it('finds a stuck key when a caller comes while it is watched, and does not wait if no key is old', async () => {
    const [holder, caller] = [world.start({ holder: 'a' }), world.start()]
    const look = () =>
      world.advanceUntilSettled(
        new HealthReader(getClientContext(world.observer)).readAndWatchStuckKeys({}, 5 * MINUTE, 30 * SECOND),
      )
    await world.advanceUntilSettled(holder.leases.acquire(['account:7', 'idle']))
    await look()
    expect(world.time.nowMs).toBeLessThan(SECOND)
    await world.advance(6 * MINUTE)
    void sleepOn(caller, 20 * SECOND).then(() => caller.leases.acquire('account:7').catch(() => {}))
    expect((await look()).locks).toMatchObject([{ key: 'account:7', holder: 'a', waiters: 1 }])
  })

  it('rejects within seconds if the store does not respond, but waits for a listing that is only slow', async () => {
    world.observer.network.next('list', { delayBeforeMs: 30 * SECOND })
    expect(await world.readProblems()).toEqual([])
    world.observer.network.hang()
    const fromMs = world.time.nowMs
    await expect(world.readHealth()).rejects.toMatchObject({ code: 'STORE_ERROR' })
    expect(world.time.nowMs - fromMs).toBeLessThan(8 * SECOND)
  })

  it.each([0, 30 * SECOND])('needs no access to keys outside its prefix, if the listing takes %d ms', async (ms) => {
    world.start({ prefix: 'shop:' }).leases.schedule('job', MINUTE, () => {})
    await world.advance(2 * MINUTE)
    const { store } = world
    let error = new StoreError('forbidden', { outcome: 'none', permanent: true })
    world.store = { ...store, inspect: (key) => (key.startsWith('shop:') ? store.inspect(key) : Promise.reject(error)) }
    const limited = world.start()
    limited.network.always('list', { delayBeforeMs: ms })
    const read = () => world.advanceUntilSettled(new HealthReader(getClientContext(limited)).read({ prefix: 'shop:' }))
    expect((await read()).tasks).toMatchObject([{ key: 'shop:job' }])
    error = new StoreError('down', { outcome: 'unknown' })
    await expect(read()).rejects.toThrow('down')
  })
})

it("a process knows the problems of its own tasks without a listing, also of other processes' runs", async () => {
  const node = world.start()
  const other = world.start({ aheadMs: 500 })
  other.leases.schedule('job', 2 * MINUTE, fails('broken'))
  node.leases.schedule('job', 2 * MINUTE, () => {})
  node.leases.elect('mailer', fails('broken'))
  node.leases.partition('events', { count: 2 }, (lease) => (lease.partition ? fails('broken')() : untilAborted(lease)))
  const health = () => [...getClientContext(node).readings()].filter(({ is }) => is === 'health')
  await world.advance(3 * MINUTE)
  health()
  await world.advance(SECOND)
  expect(health()).toMatchObject([
    { name: 'job', problems: ['Run failed'], failuresInARow: 1, isPaused: false },
    { name: 'mailer', problems: ['No leader'] },
    { name: 'events', problems: ['No owner'], partitions: 2 },
  ])
  expect(node.network.calls.filter(({ operation }) => operation === 'list')).toEqual([])
})

it('a process reads the health of its tasks only if metrics are collected', async () => {
  const node = world.start()
  // An idle schedule reads its records, but only the health check also reads its lease.
  const healthReads = () => node.network.callsOf('inspect').filter(({ request }) => request.key === 'job').length
  node.leases.schedule('job', HOUR, () => {})
  await world.advance(MINUTE)
  expect(healthReads()).toBe(0)
  Array.from(getClientContext(node).readings())
  await world.advance(SECOND)
  expect(healthReads()).toBe(1)
})

describe('the records', () => {
  async function failEverything(options: { recordErrors?: boolean; holder?: string }, message: string) {
    const { leases } = world.start(options)
    leases.schedule('job', SECOND, fails(message))
    leases.elect('mailer', fails(message))
    leases.partition('events', { count: 12 }, fails(message))
    await world.advance(40 * SECOND)
    const metas = []
    for (const key of ['job#last', 'mailer#terms', 'events#terms']) metas.push((await world.store.inspect(key))?.meta)
    return metas.map((meta) => JSON.stringify(meta))
  }

  it('fit in 4 KiB with the longest names and errors', async () => {
    for (const text of await failEverything({ holder: '€'.repeat(256) }, '"€\0\ud800'.repeat(5_000))) {
      expect(text).toContain('TypeError')
      expect(text).not.toMatch(/\\u/)
      expect(Buffer.byteLength(text)).toBeLessThanOrEqual(4_096)
    }
  })

  it('quote no error with recordErrors: false, and are hidden from list', async () => {
    expect((await failEverything({ recordErrors: false }, 'private')).join()).not.toMatch(/private|TypeError/)
    expect(await world.readProblems()).toContainEqual(expect.stringMatching(/^Run failed: .* failed on \S+\.$/))
    await world.operate('pause')
    const list = async () => {
      const keys = []
      for await (const { key } of world.observer.leases.list()) keys.push(key)
      return keys
    }
    expect((await world.advanceUntilSettled(list())).filter((key) => !/^events#(\d+|members)$/.test(key))).toEqual([
      'job',
    ])
  })
})
