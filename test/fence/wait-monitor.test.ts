// The wait at a fence, on a virtual clock: when it is reported, and when it ends another transaction.
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, it, onTestFinished } from 'vitest'
import { sleep } from '../../src/core/sleep.js'
import { type Blocker, type FenceEvent, LockWaitMonitor } from '../../src/fence/wait-monitor.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings } from '../core/capture-warnings.js'

/** Waits behind connection 7, which has been idle since `idleSinceMs`. */
function waitBehind(token: Blocker['token'], { idleSinceMs = 0, limitMs = Infinity, isDenied = false } = {}) {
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
  const outcome = waiting.then(() => 'admitted', String).then((is) => [is, clock.monoMs() - startMs])
  return { events, within: (ms: number) => clock.advanceUntil(outcome, ms) }
}

it('a transaction with a lower token is ended when it has been idle for 30 s, and the wait is reported', async () => {
  const { events, within } = waitBehind('lower')
  expect(await within(60_000)).toEqual(['admitted', 30_000])
  expect(events[0]).toMatchObject({ blockedMs: 5_000, because: 'earlier-holder', connections: [7] })
  expect(events.at(-1)).toEqual({ type: 'transaction-ended', key: 'prices', token: 2, connection: 7, idleMs: 30_000 })
})

it.each([
  ['same', false, 'own-transaction'],
  ['higher', false, 'other-transaction'],
  ['unknown', false, 'other-transaction'],
  ['lower', true, 'not-permitted'],
] as const)(
  'a blocker with the token %s (denied: %s) stays, and is reported as %s',
  async (token, isDenied, because) => {
    const { events, within } = waitBehind(token, { isDenied })
    await expect(within(120_000)).rejects.toThrow('not reached')
    expect(events.at(-1)).toMatchObject({ type: 'fence-blocked', because, connections: [7] })
  },
)

/** Waits 60 s for the lock. The nth inspection finds the nth list of blockers, and later inspections find none. */
async function waitThrough(...inspections: Blocker[][]) {
  const clock = new VirtualClock()
  const [events, slices, untilMs] = [[] as FenceEvent[], [] as number[], clock.monoMs() + 60_000]
  const waiting = new LockWaitMonitor({ onEvent: (event) => events.push(event) }, clock).watch('prices', (acquire) =>
    acquire(2, {
      limitMs: Infinity,
      async tryLock(waitMs) {
        slices.push(waitMs)
        await sleep(clock, waitMs)
        return clock.monoMs() >= untilMs
      },
      findBlockers: async () => inspections.shift() ?? [],
      terminateBlocker: async () => 'ended',
    }),
  )
  await clock.advanceUntil(waiting, 120_000)
  return { slices, reports: events.filter((event) => event.type === 'fence-blocked') }
}

const earlier = (idleMs: number): Blocker[] => [{ connection: 7, token: 'lower', idleMs }]

// The second inspection is after 4 s, and the first report after 5 s.
it.each([
  ['the waiter', [earlier(30_000), earlier(32_000)]],
  ['the server', [earlier(28_000), []]],
])('right after %s has ended a transaction, a report still names the earlier holder', async (_, inspections) => {
  const { reports } = await waitThrough(...inspections)
  expect(reports[0]).toMatchObject({ blockedMs: 5_000, because: 'earlier-holder', connections: [7] })
  expect(reports[1]).toMatchObject({ blockedMs: 10_000, because: 'other-transaction', connections: [] })
})

it('a waiter that sees no blocker keeps its place in the queue with long slices', async () => {
  expect((await waitThrough()).slices).toEqual([2_000, 20_000, 20_000, 20_000])
})

it("the application's limit ends the wait, but not before the waiter has inspected its blockers", async () => {
  expect(await waitBehind('lower', { limitMs: 7_000 }).within(60_000)).toEqual(['Error: lock timeout', 7_000])
  expect(await waitBehind('lower', { limitMs: 100, idleSinceMs: -30_000 }).within(1_000)).toEqual(['admitted', 50])
  const { events, within } = waitBehind('unknown', { limitMs: 100, idleSinceMs: -30_000 })
  await within(1_000)
  expect(events).toMatchObject([{ because: 'other-transaction', connections: [7] }])
})

it('a long wait goes to the diagnostics channel, or else to a warning, and leaves no timer', async () => {
  const [clock, printed, heard] = [new VirtualClock(), captureWarnings(), [] as unknown[]]
  const wait = (key: string, ms: number) =>
    clock.advanceUntil(new LockWaitMonitor({}, clock).watch(key, () => sleep(clock, ms)))
  await wait('short', 4_000)
  expect(clock.pending).toBe(0)
  await wait('long', 6_000)
  const listener = (event: unknown) => heard.push(event)
  subscribe('holdfast:fence-blocked', listener)
  onTestFinished(() => void unsubscribe('holdfast:fence-blocked', listener))
  await wait('heard', 11_000)
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_FENCE_BLOCKED: a transaction has waited 5 s for "long"/)])
  expect(heard).toMatchObject([{ key: 'heard', blockedMs: 5_000 }, { blockedMs: 10_000 }])
})
