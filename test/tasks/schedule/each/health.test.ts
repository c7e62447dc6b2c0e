// The problem "List broken" of a set, and its record, in virtual time.
import { describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/index.js'
import { HealthReader } from '../../../../src/tasks/health/health-reader.js'
import { detectProblems } from '../../../../src/tasks/health/problems.js'
import { isTaskRegister } from '../../../../src/tasks/health/records.js'
import type { FaultyStoreOptions } from '../../../../src/testing/index.js'
import { captureWarningsWithCode } from '../../../core/expected-warnings.js'
import type { Node } from '../../cluster.js'
import { getClientContext, MINUTE, SECOND } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

const failing = () => Promise.reject(new Error('no connection to postgres://app:secret@db'))
const BAD = [{ id: 'bad', cron: 'at noon' }]

const callsOf = ({ network }: Node, operation?: string) =>
  network.calls.filter(
    (call) => Object(call.request).key === 'sync#health' && call.operation === (operation ?? call.operation),
  )

/** A login that may not touch the record. */
const denied: FaultyStoreOptions['faults'] = ({ request }) =>
  Object(request).key === 'sync#health'
    ? { fail: new StoreError('NOPERM', { outcome: 'none', permanent: true }) }
    : undefined

describe('invalid rows of a set', () => {
  it('are one problem with their count, ids and reasons, until two minutes after they are mended', async () => {
    const world = new TenantCluster()
    world.upsertEntries(HOURLY_AT_10, 'good', 'twice')
    world.rows.push({ id: 'twice', cron: HOURLY_AT_10 }, { id: 7, cron: HOURLY_AT_10, timezone: 'Mars/Olympus' }, {
      cron: HOURLY_AT_10,
    } as never)
    world.startWorker()
    world.startWorker()
    await world.advance(SECOND)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(
        /^List broken: 2 entries do not run: "twice", "7"\. .* "twice": .* more than once\. .* "7": .*Mars\/Olympus.*\. Rows without an id do not run: /,
      ),
    ])
    expect(await world.watchProblems(5 * MINUTE, 5 * SECOND)).toEqual(['List broken'])
    world.rows = world.rows.slice(0, 2)
    await world.advance(2 * MINUTE)
    expect(await world.readProblems()).toEqual([])
    expect(await world.listKeys()).not.toContain('sync#health')
  })

  it('stop being a problem when they leave the list', async () => {
    const world = new TenantCluster()
    world.rows = [...BAD, { id: 'worse', cron: 'never' }]
    world.startWorker()
    await world.advance(SECOND)
    world.removeEntries('bad')
    await world.advance(35 * SECOND)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^List broken: 1 entry does not run: "worse"\. /),
    ])
  })

  it('include a row whose start moves at each read', async () => {
    const world = new TenantCluster()
    world.list = () => [{ id: 1, everyMs: 5 * MINUTE, startsAt: new Date(world.clock.wallMs()) }]
    world.startWorker()
    await world.advance(2 * MINUTE)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^List broken: 1 entry .*"1"\. The reason: startsAt/),
    ])
  })

  it('fit in the record, however many and long they are', async () => {
    const world = new TenantCluster()
    const long = '"ü\0\ud800'.repeat(300)
    world.rows = Array.from({ length: 300 }, (_, id) => ({ id: `${id}${long}`, cron: long }))
    world.startWorker()
    await world.advance(5 * SECOND)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^List broken: 300 entries .* and 290 more\. The reason/),
    ])
    expect(Buffer.byteLength(JSON.stringify((await world.store.inspect('sync#health'))?.meta))).toBeLessThan(4_096)
  })

  it.each(['crash', 'stop'] as const)('in one of three processes are a steady problem until its %s', async (end) => {
    const world = new TenantCluster()
    world.upsertEntries(HOURLY_AT_10, 1)
    const [, odd] = [
      world.startWorker(),
      world.startWorker({ list: () => [...world.rows, ...BAD] }),
      world.startWorker(),
    ]
    await world.advance(SECOND)
    expect(await world.watchProblems(4 * MINUTE, 3 * SECOND)).toEqual(['List broken'])
    if (end === 'crash') world.crash(odd)
    else await world.advanceUntilSettled(odd.stop())
    await world.advance(91 * SECOND)
    expect(await world.readProblems()).toEqual([])
  })
})

describe('a list that fails', () => {
  it.each([
    ['throws', failing, /: Error: no connection to postgres:\/\/app:\W+@db\.$/],
    ['hangs', () => new Promise(() => {}), /: Error: list has not returned/],
    ['returns no array', () => ({ rows: [] }), /list must return an array/],
  ])('is a steady problem after a minute if it %s, until it works again', async (_, list, reason) => {
    const world = new TenantCluster()
    world.list = list
    world.startWorker()
    expect(await world.watchProblems(58 * SECOND)).toEqual([''])
    await world.advanceTo(71 * SECOND)
    expect(await world.readProblems()).toEqual([expect.stringMatching(reason)])
    expect(await world.watchProblems(4 * MINUTE, 5 * SECOND)).toEqual(['List broken'])
    world.list = () => []
    await world.advance(2 * MINUTE + 5 * SECOND)
    expect(await world.readProblems()).toEqual([])
  })

  it('is no problem if a read succeeds each minute', async () => {
    const world = new TenantCluster()
    let reads = 0
    world.list = () => (++reads % 6 === 0 ? [] : failing())
    world.startWorker()
    expect(await world.watchProblems(3 * MINUTE, 5 * SECOND)).toEqual([''])
  })

  it('keeps its invalid rows in the problem, and its error out of it with recordErrors: false', async () => {
    const world = new TenantCluster()
    world.rows = BAD
    world.startWorker({}, { recordErrors: false })
    await world.advance(SECOND)
    world.list = failing
    await world.advance(100 * SECOND)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^List broken: The list has failed for \d+ s\. 1 entry does not run: "bad"/),
    ])
  })
})

describe('the health record of a set', () => {
  it('is neither read nor written while the set is healthy', async () => {
    const world = new TenantCluster()
    world.upsertEntries(HOURLY_AT_10, 1)
    const worker = world.startWorker({ limit: 1 })
    await world.advance(11 * MINUTE)
    expect([world.scheduledMinutes(1), callsOf(worker)]).toEqual([[10], []])
  })

  it('is written at most every 20 seconds by five processes, and read at most every 5 seconds by each', async () => {
    const world = new TenantCluster()
    world.rows = BAD
    const workers = []
    for (let count = 0; count < 5; count++) {
      workers.push(world.startWorker())
      await world.advance(SECOND)
    }
    while (world.time.nowMs < 2 * MINUTE) {
      await world.advanceUntilSettled(Promise.all(workers.map(({ refresh }) => refresh())))
      await world.advance(700)
    }
    expect(workers.flatMap((worker) => callsOf(worker, 'acquire')).length).toBeLessThanOrEqual(6)
    for (const worker of workers) expect(callsOf(worker, 'inspect').length).toBeLessThanOrEqual(25)
  })

  it('does not hold up refresh while the store hangs, and is written once the store is back', async () => {
    const world = new TenantCluster()
    world.rows = BAD
    const { network, refresh } = world.startWorker()
    network.hang()
    await world.advanceUntilSettled(refresh())
    expect(world.time.nowMs).toBe(0)
    await world.advance(3 * MINUTE)
    network.heal()
    await world.advance(15 * SECOND)
    expect(await world.readProblems()).toEqual([expect.stringMatching(/^List broken/)])
  })

  it('is hidden from list, and leaves a schedule with the name of the set alone', async () => {
    const world = new TenantCluster()
    world.rows = BAD
    world.startWorker().leases.schedule('sync', '* * * * *', failing)
    await world.advance(90 * SECOND)
    const keys = async () => {
      const listed = []
      for await (const { key } of world.operator.list()) listed.push(key)
      return listed
    }
    expect(await world.advanceUntilSettled(keys())).toEqual(['sync'])
    expect(detectProblems(await world.readHealth())).toMatchObject([
      { name: 'List broken', key: 'sync' },
      { name: 'Run failed', key: 'sync' },
    ])
  })

  it("leaves an application's lock a lock, even if its meta has the field listProblem", async () => {
    const world = new TenantCluster()
    await world.advanceUntilSettled(world.operator.acquire('import', { meta: { listProblem: 'row 7 is empty' } }))
    expect(isTaskRegister('import', await world.store.inspect('import'))).toBe(false)
  })

  it("does not replace an application's lock of the same key", async () => {
    const world = new TenantCluster()
    world.rows = BAD
    const lease = await world.advanceUntilSettled(world.operator.acquire('sync#health'))
    world.startWorker()
    await world.advance(2 * MINUTE)
    expect([lease.held, await world.readProblems()]).toEqual([true, []])
  })

  it('is read with the prefix of the entries, before any of them has a record, unless the login may not', async () => {
    const world = new TenantCluster()
    world.rows = BAD
    world.startWorker()
    await world.advance(SECOND)
    const namesOf = async (node: Node, prefix: string) =>
      detectProblems(await world.advanceUntilSettled(new HealthReader(getClientContext(node)).read({ prefix }))).map(
        ({ name }) => name,
      )
    expect(await namesOf(world.observer, 'sync:')).toEqual(['List broken'])
    expect(await namesOf(world.observer, 'other:')).toEqual([])
    expect(await namesOf(world.start({ faults: denied }), 'sync:')).toEqual([])
  })

  it('is reported once if the login may not write it, and the other entries run', async () => {
    const world = new TenantCluster()
    world.rows = [...BAD, { id: 1, cron: HOURLY_AT_10 }]
    world.startWorker({}, { faults: denied } as never)
    await world.advance(11 * MINUTE)
    expect(world.scheduledMinutes(1)).toEqual([10])
    expect(world.warningEvents).toMatchObject([
      { type: 'schedule-misconfigured', key: 'sync:bad' },
      { type: 'work-failed', key: 'sync', cause: { message: 'NOPERM' } },
    ])
  })
})

it('a run that hangs for an hour after its entry is removed is a problem, because it keeps its permit', async () => {
  const warnings = captureWarningsWithCode('HOLDFAST_LIST_EMPTY')
  const world = new TenantCluster()
  world.upsertEntries('*/5 * * * *', 1)
  world.runMs = 70 * MINUTE
  world.startWorker({ limit: 1 })
  await world.advanceTo(6 * MINUTE)
  world.removeEntries(1)
  expect(await world.watchProblems(4 * MINUTE, 20 * SECOND)).toEqual([''])
  await world.advanceTo(71 * MINUTE)
  expect(detectProblems(await world.readHealth())).toEqual([
    { name: 'Run missed', key: 'sync:1', detail: expect.stringMatching(/removed, but its run is still in progress/) },
  ])
  await world.advanceTo(75.1 * MINUTE)
  expect(await world.readProblems()).toEqual([])
  expect(warnings).toEqual([expect.stringContaining('the set "sync" is empty')])
})
