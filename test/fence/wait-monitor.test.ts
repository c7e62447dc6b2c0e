// @module-tag isolated
// Covers `LockWaitMonitor` with a fake lock and a virtual clock: when it reports a wait at a fence, and when it ends
// the blocking transaction. It waits in slices of limited length, and inspects the blockers after each slice.
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, it, onTestFinished } from 'vitest'
import { sleep } from '../../src/core/sleep.js'
import { type Blocker, type FenceEvent, LockWaitMonitor } from '../../src/fence/wait-monitor.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings } from '../core/capture-warnings.js'

/**
 * Waits with token 2 behind connection 7, which has been idle since `idleSinceMs` after the start of the wait.
 * `limitMs` is the application's lock timeout, and `isDenied` makes the database refuse to end the blocker.
 */
function waitBehindBlocker(token: Blocker['token'], { idleSinceMs = 0, limitMs = Infinity, isDenied = false } = {}) {
  const clock = new VirtualClock()
  const startMs = clock.monoMs()
  const events: FenceEvent[] = []
  let isEnded = false

  const waiting = new LockWaitMonitor({ onEvent: (event) => events.push(event) }, clock).watch('prices', (acquire) =>
    acquire(2, {
      limitMs,
      async tryLock(waitMs, isLast) {
        if (!isEnded) await sleep(clock, waitMs)
        if (!isEnded && isLast) throw new Error('lock timeout')
        return isEnded
      },
      findBlockers: async () => [{ connection: 7, token, idleMs: clock.monoMs() - startMs - idleSinceMs }],
      async terminateBlocker() {
        isEnded = !isDenied
        return isDenied ? 'denied' : 'ended'
      },
    }),
  )

  const result = waiting.then(() => 'admitted', String).then((outcome) => ({ outcome, atMs: clock.monoMs() - startMs }))
  return { events, resultWithin: (ms: number) => clock.advanceUntil(result, ms) }
}

it('a transaction with a lower token is ended when it has been idle for 30 s, and the wait is reported', async () => {
  const { events, resultWithin } = waitBehindBlocker('lower')

  expect(await resultWithin(60_000)).toEqual({ outcome: 'admitted', atMs: 30_000 })
  expect(events[0]).toMatchObject({ blockedMs: 5_000, because: 'earlier-holder', connections: [7] })
  expect(events.at(-1)).toEqual({ type: 'transaction-ended', key: 'prices', token: 2, connection: 7, idleMs: 30_000 })
})

it.each([
  ['same', false, 'own-transaction'],
  ['higher', false, 'other-transaction'],
  ['unknown', false, 'other-transaction'],
  ['lower', true, 'not-permitted'],
] as const)(
  'a blocker whose token is "%s" (termination denied: %s) is not ended, and is reported as %s',
  async (token, isDenied, because) => {
    const { events, resultWithin } = waitBehindBlocker(token, { isDenied })

    // The clock throws this error, because the wait never finishes.
    await expect(resultWithin(120_000)).rejects.toThrow('not reached')
    expect(events.at(-1)).toMatchObject({ type: 'fence-blocked', because, connections: [7] })
  },
)

/** Waits 60 s for the lock. The nth inspection finds the nth list of blockers, and later inspections find none. */
async function waitWithInspections(...inspections: Blocker[][]) {
  const clock = new VirtualClock()
  const events: FenceEvent[] = []
  const slicesMs: number[] = []
  const lockFreeAtMs = clock.monoMs() + 60_000

  const waiting = new LockWaitMonitor({ onEvent: (event) => events.push(event) }, clock).watch('prices', (acquire) =>
    acquire(2, {
      limitMs: Infinity,
      async tryLock(waitMs) {
        slicesMs.push(waitMs)
        await sleep(clock, waitMs)
        return clock.monoMs() >= lockFreeAtMs
      },
      findBlockers: async () => inspections.shift() ?? [],
      terminateBlocker: async () => 'ended',
    }),
  )

  await clock.advanceUntil(waiting, 120_000)
  return { slicesMs, reports: events.filter((event) => event.type === 'fence-blocked') }
}

const earlierHolderIdleFor = (idleMs: number): Blocker[] => [{ connection: 7, token: 'lower', idleMs }]

// The second inspection is after 4 s, and the first report after 5 s.
it.each([
  ['the waiter', [earlierHolderIdleFor(30_000), earlierHolderIdleFor(32_000)]],
  ['the server', [earlierHolderIdleFor(28_000), []]],
])('right after %s has ended a transaction, a report still names the earlier holder', async (_, inspections) => {
  const { reports } = await waitWithInspections(...inspections)

  expect(reports[0]).toMatchObject({ blockedMs: 5_000, because: 'earlier-holder', connections: [7] })
  expect(reports[1]).toMatchObject({ blockedMs: 10_000, because: 'other-transaction', connections: [] })
})

it('a waiter that sees no blocker uses long slices, so that it keeps its place in the lock queue', async () => {
  const { slicesMs } = await waitWithInspections()

  expect(slicesMs).toEqual([2_000, 20_000, 20_000, 20_000])
})

it("the application's lock timeout ends the wait, but not before the waiter has inspected its blockers", async () => {
  const behindRecentHolder = waitBehindBlocker('lower', { limitMs: 7_000 })
  expect(await behindRecentHolder.resultWithin(60_000)).toEqual({ outcome: 'Error: lock timeout', atMs: 7_000 })

  // The first slice takes half of the timeout, which leaves time to end a frozen holder, or to report another blocker.
  const behindFrozenHolder = waitBehindBlocker('lower', { limitMs: 100, idleSinceMs: -30_000 })
  expect(await behindFrozenHolder.resultWithin(1_000)).toEqual({ outcome: 'admitted', atMs: 50 })

  const behindUnknown = waitBehindBlocker('unknown', { limitMs: 100, idleSinceMs: -30_000 })
  await behindUnknown.resultWithin(1_000)
  expect(behindUnknown.events).toMatchObject([{ because: 'other-transaction', connections: [7] }])
})

it('a long wait is reported on the diagnostics channel and as a warning, and no wait leaks a timer', async () => {
  const clock = new VirtualClock()
  const warnings = captureWarnings()
  const channelEvents: unknown[] = []
  const waitFor = (key: string, ms: number) =>
    clock.advanceUntil(new LockWaitMonitor({}, clock).watch(key, () => sleep(clock, ms)))

  // A wait is reported every 5 s.
  await waitFor('short', 4_000)
  expect(clock.pending).toBe(0)
  await waitFor('long', 6_000)

  const listener = (event: unknown) => channelEvents.push(event)
  subscribe('holdfast:fence-blocked', listener)
  onTestFinished(() => void unsubscribe('holdfast:fence-blocked', listener))
  await waitFor('heard', 11_000)

  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_FENCE_BLOCKED: a transaction has waited 5 s for "long"/),
    expect.stringMatching(/^HOLDFAST_FENCE_BLOCKED: a transaction has waited 5 s for "heard"/),
  ])
  expect(channelEvents).toMatchObject([{ key: 'heard', blockedMs: 5_000 }, { blockedMs: 10_000 }])
})
