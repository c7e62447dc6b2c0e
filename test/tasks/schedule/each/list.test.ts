// How `scheduleEach` follows its list, in virtual time.
import { beforeEach, describe, expect, it } from 'vitest'
import { ClosedError, fixed, scheduleEach } from '../../../../src/index.js'
import { createAsyncStorage } from '../../../async-storage.js'
import { MINUTE, SECOND } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

let world: TenantCluster
beforeEach(() => {
  world = new TenantCluster()
})

const EVERY_MINUTE = '* * * * *'
const LONG_AT_10 = `${'10,'.repeat(4_000)}10 * * * *`
const noWork = () => {}
const list = () => []

describe('an entry', () => {
  it('is an ordinary schedule, whose job gets the id as it is listed', async () => {
    world.rows = [
      { id: 42, cron: HOURLY_AT_10, timezone: null },
      { id: '43', cron: HOURLY_AT_10, plan: 'gold' } as never,
      { id: 2n ** 63n, cron: HOURLY_AT_10 },
      { id: 'a:b', cron: '42 5 * * *', timezone: 'Asia/Kolkata' },
    ]
    for (let count = 0; count < 3; count++) world.startWorker()
    await world.advanceTo(15 * MINUTE)
    expect(world.rows.map(({ id }) => world.scheduledMinutes(id))).toEqual([[10], [10], [10], [12]])
    await world.operate('runNow', 'sync:42')
    await world.advance(MINUTE)
    expect([world.scheduledMinutes(42), (await world.readScheduleDetails(42))?.pattern, world.warningEvents]).toEqual([
      [10, 15],
      HOURLY_AT_10,
      [],
    ])
  })

  it('can be run and paused as soon as refresh has resolved', async () => {
    const worker = world.startWorker()
    await world.advance(SECOND)
    world.upsertEntries(HOURLY_AT_10, 1)
    await world.advanceUntilSettled(worker.refresh().then(() => Object(worker.leases).runNow('sync:1')))
    await world.advance(2 * SECOND)
    expect(world.scheduledMinutes(1)).toEqual([0])
  })

  it('takes over from a plain schedule of the same name in a rolling deploy, with no time run twice', async () => {
    const plain: number[] = []
    const olds = [world.start(), world.start()]
    for (const { leases } of olds)
      leases.schedule('sync:1', EVERY_MINUTE, ({ scheduledFor }) => plain.push(scheduledFor.getUTCMinutes()))
    world.upsertEntries(EVERY_MINUTE, 1)
    for (const { leases } of olds) {
      await world.advance(2.25 * MINUTE)
      world.startWorker({ limit: 2 })
      await world.advance(2 * MINUTE)
      await world.advanceUntilSettled(leases.close())
    }
    await world.advanceTo(10.5 * MINUTE)
    expect([...plain, ...world.scheduledMinutes(1)].sort((a, b) => a - b)).toEqual([1, 2, 3, 4, 5, 6, 7, 8, 9, 10])
    expect([(await world.readScheduleDetails(1))?.runs.length, world.warningEvents]).toEqual([10, []])
  })

  it.each([
    [{ id: 'x', cron: 'at noon' }, 'sync:x', /cron must have five or six fields/],
    [{ id: 'x', cron: LONG_AT_10 }, 'sync:x', /cron is too long: the limit is 10000 characters/],
    [{ id: 'x', cron: null }, 'sync:x', /cron must be a string/],
    [{ id: 'x', cron: HOURLY_AT_10, timezone: 'Mars/Olympus' }, 'sync:x', /timezone must be a name/],
    [{ id: 'x', cron: '* * 2 * 3 0L', timezone: 'Europe/Berlin' }, 'sync:x', /^cron is invalid: no date matches/],
    [{ id: 'x#last', cron: HOURLY_AT_10 }, 'sync:x#last', /without #/],
    [{ id: 1.5, cron: HOURLY_AT_10 }, 'sync:1.5', /id must be an integer/],
    [{ id: '', cron: HOURLY_AT_10 }, 'sync:', /non-empty/],
    [{ id: 'a\0', cron: HOURLY_AT_10 }, 'sync:a\0', /NUL/],
    [{ id: 'x'.repeat(503), cron: HOURLY_AT_10 }, `sync:${'x'.repeat(503)}`, /at most 507 bytes.*it is 508/],
    [{ tenant: 7, cron: HOURLY_AT_10 }, 'sync', /id must be .*got undefined/],
    [null, 'sync', /id must be/],
  ])('that is invalid is reported once, and leaves the others alone (%#)', async (row, key, problem) => {
    world.list = () => [structuredClone(row), { id: 'good', cron: HOURLY_AT_10 }]
    world.startWorker()
    await world.advanceTo(11 * MINUTE)
    expect(world.warningEvents).toEqual([
      { type: 'schedule-misconfigured', key, problem: expect.stringMatching(problem) },
    ])
    expect(world.runs.map(({ id }) => id)).toEqual(['good'])
  })

  it('has a limit on the length of its pattern, which a plain schedule does not have', async () => {
    const minutes: number[] = []
    world.start().leases.schedule('plain', LONG_AT_10, ({ scheduledFor }) => minutes.push(scheduledFor.getUTCMinutes()))
    await world.advanceTo(11 * MINUTE)
    expect([minutes, world.warningEvents]).toEqual([[10], []])
  })

  it('whose id is listed as a number and as a string does not run until one of them is removed', async () => {
    world.upsertEntries(EVERY_MINUTE, 42, '42')
    world.list = () => world.rows.reverse()
    world.startWorker()
    await world.advanceTo(2.5 * MINUTE)
    world.removeEntries(42)
    await world.advanceTo(3.5 * MINUTE)
    expect(world.warningEvents).toMatchObject([{ key: 'sync:42', problem: 'the list has its id more than once' }])
    expect(world.runs).toMatchObject([{ id: '42', minute: 3 }])
  })

  it('that becomes invalid stops, keeps its records, and shows as missed', async () => {
    world.upsertEntries(EVERY_MINUTE, 1)
    world.startWorker()
    await world.advanceTo(1.5 * MINUTE)
    world.upsertEntries('often', 1)
    await world.advanceTo(10 * MINUTE)
    expect([world.scheduledMinutes(1), await world.readProblems()]).toEqual([
      [1],
      [expect.stringMatching(/^List broken/), expect.stringMatching(/^Run missed/)],
    ])
  })
})

describe('an edit', () => {
  it('lets a working run finish, and reports no skips of the earlier pattern', async () => {
    world.upsertEntries(EVERY_MINUTE, 1)
    world.runMs = 3 * MINUTE
    for (let count = 0; count < 2; count++) world.startWorker()
    await world.advanceTo(1.5 * MINUTE)
    world.upsertEntries(HOURLY_AT_10, 1)
    await world.advanceTo(14 * MINUTE)
    expect(world.runs).toMatchObject([1, 10].map((minute) => ({ minute, end: 'finished' })))
    expect([(await world.readScheduleDetails(1))?.pattern, world.warningEvents]).toEqual([HOURLY_AT_10, []])
  })

  it('does not make up for the times that the new pattern had before it', async () => {
    world.upsertEntries(HOURLY_AT_10, 1)
    world.startWorker()
    await world.advanceTo(15.5 * MINUTE)
    world.upsertEntries(EVERY_MINUTE, 1)
    await world.advanceTo(17.5 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents]).toEqual([[10, 16, 17], []])
  })

  it('keeps a pause, and the times of the pause stay skipped', async () => {
    world.upsertEntries(EVERY_MINUTE, 1)
    world.startWorker()
    await world.advanceTo(0.5 * MINUTE)
    await world.operate('pause', 'sync:1')
    await world.advanceTo(3.5 * MINUTE)
    world.upsertEntries('*/2 * * * *', 1)
    await world.advanceTo(6.5 * MINUTE)
    await world.operate('resume', 'sync:1')
    await world.advanceTo(8.5 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents]).toEqual([[8], []])
  })

  it('made while no process runs does not bring back a time that a pause has skipped', async () => {
    world.upsertEntries(HOURLY_AT_10, 1)
    const { leases } = world.startWorker()
    await world.advanceTo(MINUTE)
    await world.operate('pause', 'sync:1')
    await world.advanceUntilSettled(leases.close())
    await world.advanceTo(12 * MINUTE)
    await world.operate('resume', 'sync:1')
    world.upsertEntries('20 * * * *', 1)
    world.startWorker()
    await world.advanceTo(21 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents]).toEqual([[20], []])
  })

  it('keeps a planned attempt, even if the new pattern had a time since the failure', async () => {
    world.upsertEntries(HOURLY_AT_10, 1)
    world.shouldFail = () => world.runs.length === 1
    world.startWorker({ retryFailed: fixed({ delayMs: 5 * MINUTE }) })
    await world.advanceTo(13 * MINUTE)
    world.upsertEntries('12 * * * *', 1)
    await world.advanceTo(20 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents.map(({ type }) => type)]).toEqual([
      [10, 10],
      ['work-failed'],
    ])
  })
})

describe('the list', () => {
  it.each([
    ['throws', () => Promise.reject(new Error('no connection')), /no connection/],
    ['hangs', () => new Promise(() => {}), /has not returned within 30 s/],
    ['returns the result of a query', () => ({ rows: [] }), /must return an array/],
    ['is too long', () => Array(20_001), /at most 20000 entries; got 20001/],
  ])(
    'that %s keeps the previous set, is reported again and again, and makes refresh reject',
    async (_, faulty, why) => {
      world.upsertEntries(EVERY_MINUTE, 1)
      const worker = world.startWorker()
      await world.advanceTo(0.5 * MINUTE)
      world.list = faulty
      await expect(world.advanceUntilSettled(worker.refresh())).rejects.toThrow(why)
      await world.advanceTo(4.5 * MINUTE)
      expect(world.warningEvents.length).toBeGreaterThan(4)
      expect(world.warningEvents.at(-1)).toMatchObject({ type: 'work-failed', key: 'sync', retryInMs: 10 * SECOND })
      world.list = () => [{ id: 2, cron: EVERY_MINUTE }]
      await world.advanceTo(6.5 * MINUTE)
      expect([world.scheduledMinutes(1).slice(0, 4), world.scheduledMinutes(2).at(-1)]).toEqual([[1, 2, 3, 4], 6])
    },
  )

  it('is read every ten seconds, and may be any thenable, such as a query builder', async () => {
    let reads = 0
    // biome-ignore lint/suspicious/noThenProperty: query builders have one
    world.list = () => ({ then: (resolve: (rows: unknown[]) => void) => ++reads && resolve([]) })
    world.startWorker()
    await world.advance(55 * SECOND)
    expect([reads, world.warningEvents]).toEqual([6, []])
  })

  it('is read again for a refresh that comes during a read', async () => {
    const worker = world.startWorker()
    world.list = async () => {
      const { rows } = world
      await new Promise<void>((resolve) => world.clock.setTimer(SECOND, resolve))
      return rows
    }
    await world.advance(0.5 * SECOND)
    world.upsertEntries(HOURLY_AT_10, 1)
    await world.advanceUntilSettled(worker.refresh().then(() => Object(worker.leases).pause('sync:1')))
    expect((await world.readScheduleDetails(1))?.pausedAt).toBeInstanceOf(Date)
  })

  it('passes no async context from refresh to the runs', async () => {
    const request = createAsyncStorage<string>()
    const contexts: unknown[] = []
    const { refresh } = scheduleEach(world.start().leases, 'sync', { list: () => world.rows, limit: 1 }, () =>
      contexts.push(request.getStore()),
    )
    await world.advance(SECOND)
    world.upsertEntries(EVERY_MINUTE, 1)
    await world.advanceUntilSettled(request.run('an administrator', refresh))
    await world.advanceTo(1.5 * MINUTE)
    expect(contexts).toEqual([undefined])
  })

  it('starts its entries in batches, between which other timers fire', async () => {
    world.upsertEntries(HOURLY_AT_10, ...Array(200).keys())
    const { leases, process } = world.startWorker()
    const counts: number[] = []
    const count = () => counts.push(Object(leases).internals.context.taskKinds.all().length)
    process.clock.setTimer(0, count)
    await world.advance(SECOND)
    count()
    expect(counts).toEqual([10, 200])
  })
})

describe('a set', () => {
  it.each(['stop', 'close'])('ends its runs and its reads at %s, and keeps its records', async (how) => {
    world.upsertEntries(EVERY_MINUTE, 1)
    world.runMs = MINUTE
    const worker = world.startWorker()
    await world.advanceTo(1.5 * MINUTE)
    await world.advanceUntilSettled(how === 'stop' ? worker.stop() : worker.leases.close())
    expect(world.runs).toMatchObject([{ end: 'aborted' }])
    world.list = () => expect.unreachable()
    await expect(worker.refresh()).rejects.toThrow(ClosedError)
    await world.advanceTo(10 * MINUTE)
    expect([world.runs.length, world.warningEvents.length, (await world.readScheduleDetails(1))?.runs.length]).toEqual([
      1, 1, 1,
    ])
  })

  it('rejects a waiting refresh when it is stopped', async () => {
    world.list = () => new Promise(() => {})
    const worker = world.startWorker()
    await world.advance(SECOND)
    const results = await world.advanceUntilSettled(Promise.allSettled([worker.refresh(), worker.stop()]))
    expect([results.map(({ status }) => status), world.warningEvents]).toEqual([['rejected', 'fulfilled'], []])
  })

  it('owns the names that begin with its name and a colon, until it is stopped', async () => {
    const worker = world.startWorker()
    const { leases } = worker
    expect(() => leases.schedule('sync:1', HOURLY_AT_10, noWork)).toThrow(/must lie outside this client's set "sync"/)
    for (const name of ['sync', 'sync:eu'])
      expect(() => scheduleEach(leases, name, { list }, noWork)).toThrow(/must lie outside/)
    for (const name of ['sync', 'syncs:1']) leases.schedule(name, HOURLY_AT_10, noWork)
    await world.advanceUntilSettled(worker.stop())
    leases.schedule('sync:1', HOURLY_AT_10, noWork)
  })

  it('is refused if it would own a schedule or a set that the client has', () => {
    const { leases } = world.start()
    leases.schedule('sync:1', HOURLY_AT_10, noWork)
    scheduleEach(leases, 'mail:eu', { list }, noWork)
    expect(() => scheduleEach(leases, 'sync', { list }, noWork)).toThrow(/would own this client's "sync:1"/)
    expect(() => scheduleEach(leases, 'mail', { list }, noWork)).toThrow(/would own this client's "mail:eu"/)
  })

  it.each([
    [{}, /list must be a function/],
    [{ list, limits: 3 }, /use limit/],
    [{ list, limit: 0 }, /limit must be a whole number/],
    [{ list, ttlMs: -1 }, /ttlMs/],
    [{ list, retryFailed: 5 }, /retryFailed must be a retry policy/],
  ])('checks its options at the call (%#)', (options, message) => {
    expect(() => scheduleEach(world.start().leases, 'sync', options as never, noWork)).toThrow(message)
  })

  it('needs a client, and an open one', async () => {
    expect(() => scheduleEach('sync' as never, 'sync', { list }, noWork)).toThrow(/must be a client from createLeases/)
    const { leases } = world.start()
    await world.advanceUntilSettled(leases.close())
    expect(() => scheduleEach(leases, 'sync', { list }, noWork)).toThrow(ClosedError)
  })
})
