// What waiting costs on a store that polls a server, as MySQL and MongoDB do, in virtual time.
import { expect, it } from 'vitest'
import { createLeases, type LeaseStore } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { PolledWatches } from '../../../src/stores/shared/watches/polled-watches.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { untilAborted } from '../cluster.js'

const INTERVAL_MS = 20

async function setUp() {
  const clock = new VirtualClock()
  const memory = memoryStore({ clock })
  const sent = { polls: 0, acquires: 0 }
  const watches = new PolledWatches({
    clock,
    intervalMs: INTERVAL_MS,
    skipsStandbys: true,
    poll(watched) {
      sent.polls++
      return Promise.all(watched.map(async ({ key }) => (await memory.inspect(key))?.state !== 'held'))
    },
  })
  const store: LeaseStore = {
    ...memory,
    acquire(request, call) {
      sent.acquires++
      return memory.acquire(request, call)
    },
    watch: (key, { claim, signal }) => watches.watch(key, claim, signal),
  }
  const [first, second] = [createLeases({ store: memory, clock }), createLeases({ store, clock })]
  const leader = first.elect('mailer', untilAborted)
  await clock.advance(100)
  const standby = second.elect('mailer', untilAborted)
  await clock.advance(5_000)
  async function sentInAMinute() {
    Object.assign(sent, { polls: 0, acquires: 0 })
    await clock.advance(60_000)
    return sent
  }
  return { clock, first, second, leader, standby, sentInAMinute }
}

it('an idle standby sends one acquire a second, and no poll', async () => {
  const { sentInAMinute } = await setUp()
  expect(await sentInAMinute()).toEqual({ polls: 0, acquires: 60 })
})

it.each([0, 250, 500, 750])('a standby takes over within a second of a release after %i ms', async (ms) => {
  const { clock, leader, standby } = await setUp()
  await clock.advance(ms)
  void leader.stop()
  await clock.advance(1_000)
  expect(standby.lease?.held).toBe(true)
})

it('beside a standby, a waiter gets its key within one interval however long it has waited, and polls then end', async () => {
  const { clock, first, second, sentInAMinute } = await setUp()
  const lease = await first.acquire('report')
  let hasRun = false
  void second.hold('report', { waitMs: 600_000 }, () => (hasRun = true))
  await clock.advance(60_333)
  await lease.release()
  await clock.advance(INTERVAL_MS)
  expect(hasRun).toBe(true)
  await clock.advance(5_000)
  expect(await sentInAMinute()).toEqual({ polls: 0, acquires: 60 })
})
