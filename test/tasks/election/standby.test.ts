// Some stores, such as MySQL and MongoDB, poll the server to find out when a key becomes free. A standby (a candidate
// that is not the leader) may wait for months, so it is left out of those polls, and only retries its acquire once a
// second. The tests count the requests of a standby in virtual time.
import { expect, it } from 'vitest'
import { createLeases, type LeaseStore } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { PolledWatches } from '../../../src/stores/shared/watches/polled-watches.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { untilAborted } from '../cluster.js'

const POLL_INTERVAL_MS = 20

/** Starts a leader and a standby. Only the standby's client uses the polling store, whose requests are counted. */
async function setUp() {
  const clock = new VirtualClock()
  const memory = memoryStore({ clock })
  const requestCounts = { polls: 0, acquires: 0 }
  const watches = new PolledWatches({
    clock,
    intervalMs: POLL_INTERVAL_MS,
    skipsStandbys: true,
    poll(watched) {
      requestCounts.polls++
      return Promise.all(watched.map(async ({ key }) => (await memory.inspect(key))?.state !== 'held'))
    },
  })
  const pollingStore: LeaseStore = {
    ...memory,
    acquire(request, call) {
      requestCounts.acquires++
      return memory.acquire(request, call)
    },
    watch: (key, { claim, signal }) => watches.watch(key, claim, signal),
  }

  const leaderClient = createLeases({ store: memory, clock })
  const standbyClient = createLeases({ store: pollingStore, clock })
  const leader = leaderClient.elect('mailer', untilAborted)
  await clock.advance(100)
  const standby = standbyClient.elect('mailer', untilAborted)
  await clock.advance(5_000)

  async function countRequestsForAMinute() {
    Object.assign(requestCounts, { polls: 0, acquires: 0 })
    await clock.advance(60_000)
    return requestCounts
  }
  return { clock, leaderClient, standbyClient, leader, standby, countRequestsForAMinute }
}

it('an idle standby sends one acquire a second, and no polls', async () => {
  const { countRequestsForAMinute } = await setUp()

  expect(await countRequestsForAMinute()).toEqual({ polls: 0, acquires: 60 })
})

// The delays place the release at different points between two acquires of the standby.
it.each([0, 250, 500, 750])('a standby takes over within a second if the leader stops after %i ms', async (delayMs) => {
  const { clock, leader, standby } = await setUp()
  await clock.advance(delayMs)

  void leader.stop()
  await clock.advance(1_000)

  expect(standby.lease?.held).toBe(true)
})

it("a standby's client gets a long-held lock within a poll interval of its release, then stops polling", async () => {
  const { clock, leaderClient, standbyClient, countRequestsForAMinute } = await setUp()
  const lease = await leaderClient.acquire('report')
  let hasRun = false
  void standbyClient.hold('report', { waitMs: 600_000 }, () => (hasRun = true))
  await clock.advance(60_333) // ends between two of the waiter's own retries, so only a poll can wake it in time

  await lease.release()
  await clock.advance(POLL_INTERVAL_MS)
  expect(hasRun).toBe(true)

  await clock.advance(5_000)
  expect(await countRequestsForAMinute()).toEqual({ polls: 0, acquires: 60 })
})
