// `Alarms` serves all of a client's timers with one platform timer. In these tests, `clock.sleep` suspends the machine:
// the wall clock advances, while the monotonic clock and the platform's timers stand still.
import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { type Alarm, Alarms } from '../../src/core/alarms.js'
import { Timeline } from '../../src/core/timeline.js'
import { VirtualClock } from '../../src/testing/index.js'

const WITHOUT_KEEP_ALIVE = false

const setUp = () => {
  const clock = new VirtualClock({ monoMs: 0 })
  const errors: unknown[] = []
  const timeline = new Timeline(clock)
  const alarms = new Alarms(clock, timeline, (error) => void errors.push(error))
  return { clock, timeline, alarms, errors }
}

describe('Alarms', () => {
  it('alarms fire once, in order and exactly on time, however they are moved or cancelled', async () => {
    const anyOperation = fc.record({
      // `set` is repeated to make it more frequent, so that the heap grows.
      kind: fc.constantFrom('set', 'set', 'set', 'reset', 'cancel'),
      target: fc.nat(100),
      atMs: fc.nat(1_000),
    })

    await fc.assert(
      fc.asyncProperty(fc.array(anyOperation, { maxLength: 100, size: 'max' }), async (operations) => {
        const { clock, alarms } = setUp()
        const fired: { id: number; atMs: number }[] = []
        const createdAlarms: Alarm[] = []
        const dueMsById = new Map<number, number>()

        for (const { kind, target, atMs } of operations) {
          if (kind === 'set') {
            const id = createdAlarms.length
            createdAlarms.push(alarms.set(atMs, () => fired.push({ id, atMs: clock.monoMs() })))
            dueMsById.set(id, atMs)
            continue
          }

          const id = target % Math.max(1, createdAlarms.length)
          const alarm = createdAlarms[id]
          if (alarm === undefined) continue
          if (kind === 'cancel') {
            alarms.cancel(alarm)
            dueMsById.delete(id)
          } else {
            alarms.reset(alarm, atMs)
            dueMsById.set(id, atMs)
          }
        }
        await clock.advance(1_000)

        expect(fired.map(({ atMs }) => atMs)).toEqual([...dueMsById.values()].sort((a, b) => a - b))
        for (const { id, atMs } of fired) expect(atMs).toBe(dueMsById.get(id))
        expect(clock.pending).toBe(0)
      }),
      { numRuns: 50 },
    )
  })

  it('1,000 alarms share one platform timer', () => {
    const { clock, alarms } = setUp()

    // Each alarm is earlier than the previous one, so each replaces the timer.
    for (let i = 0; i < 1_000; i++) alarms.set(1_000 - i, () => {})

    expect(clock.pending).toBe(1)
  })

  it('the process is kept alive only while an alarm with keepAlive is set', async () => {
    const { clock, alarms } = setUp()
    alarms.set(1_000, () => {}, WITHOUT_KEEP_ALIVE)
    expect(clock.pending).toBe(1)
    expect(clock.keepsAlive).toBe(false)

    const lateAlarm = alarms.set(2_000, () => {})
    const earlyAlarm = alarms.set(500, () => {})
    expect(clock.keepsAlive).toBe(true)

    // The second cancellation must not count, because the early alarm is still set.
    alarms.cancel(lateAlarm)
    alarms.cancel(lateAlarm)
    expect(clock.keepsAlive).toBe(true)

    await clock.advance(500) // The early alarm fires.
    expect(clock.keepsAlive).toBe(false)

    alarms.reset(earlyAlarm, 900)
    expect(clock.keepsAlive).toBe(true)

    alarms.cancel(earlyAlarm)
    alarms.set(3_000, () => {}, WITHOUT_KEEP_ALIVE)
    expect(clock.keepsAlive).toBe(false)

    await clock.advance(3_000)
    expect(clock.pending).toBe(0)
  })

  it('an alarm that throws is reported and does not stop the others', async () => {
    const { clock, alarms, errors } = setUp()
    const error = new Error('the alarm failed')
    let firedCount = 0
    alarms.set(10, () => {
      throw error
    })
    alarms.set(10, () => firedCount++)
    alarms.set(20, () => firedCount++)

    await clock.advance(20)

    expect(errors).toEqual([error])
    expect(firedCount).toBe(2)
  })

  it('after a blocked event loop, all overdue alarms fire, including one that another alarm sets', async () => {
    const { clock, alarms } = setUp()
    const fired: string[] = []
    alarms.set(10, () => {
      fired.push('a')
      alarms.set(30, () => fired.push('c'))
    })
    alarms.set(20, () => fired.push('b'))

    clock.block(100)
    await clock.settle()

    expect(fired).toEqual(['a', 'b', 'c'])
  })

  it('clock checks notice a suspend within the shortest requested interval, and leave no timer once stopped', async () => {
    const { clock, alarms } = setUp()
    let firedCount = 0
    alarms.set(60_000, () => firedCount++, WITHOUT_KEEP_ALIVE)
    alarms.startClockChecks(1_000)
    alarms.startClockChecks(50)
    await clock.advance(100)

    clock.sleep(60_000)
    await clock.advance(50)
    expect(firedCount).toBe(1)

    alarms.stopClockChecks()
    alarms.stopClockChecks()
    await clock.advance(50)
    expect(clock.pending).toBe(0)
  })

  it('setting an alarm after an unnoticed suspend also corrects the timer of earlier alarms', async () => {
    const { clock, timeline, alarms } = setUp()
    const fired: number[] = []
    alarms.set(60_000, () => fired.push(1))
    clock.sleep(30_000)

    alarms.set(timeline.now() + 60_000, () => fired.push(2))

    // Without the correction, the platform timer of the first alarm would have another 60 s to run.
    await clock.advance(30_000)
    expect(fired).toEqual([1])
    await clock.advance(30_000)
    expect(fired).toEqual([1, 2])
  })
})

it('keepAlive(true) does not restart a timer that has fired or was cancelled', async () => {
  const { clock, alarms } = setUp()
  let firedCount = 0
  const firedTimer = alarms.setTimer(10, () => firedCount++)
  const cancelledTimer = alarms.setTimer(10, () => firedCount++)
  cancelledTimer.cancel()
  await clock.advance(10)

  for (const timer of [firedTimer, cancelledTimer]) timer.keepAlive(true)
  await clock.advance(10)

  expect(firedCount).toBe(1)
})
