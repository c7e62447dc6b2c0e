// What a test can rely on when it moves time with `VirtualClock`: when timers fire, in which order, and how the
// monotonic clock and the wall clock move.
import { describe, expect, it } from 'vitest'
import { VirtualClock } from '../../src/testing/index.js'

/** `logAs('a')` returns a timer callback that logs its name and the time at which it ran, such as `a@10`. */
const setUp = () => {
  const clock = new VirtualClock({ monoMs: 0, wallMs: 0 })
  const log: string[] = []
  const logAs = (name: string) => () => void log.push(`${name}@${clock.monoMs()}`)
  return { clock, log, logAs }
}

describe('VirtualClock', () => {
  it('advance fires timers in order, each at its due time and never early', async () => {
    const { clock, log, logAs } = setUp()
    clock.setTimer(30, logAs('c'))
    clock.setTimer(10, logAs('a'))
    clock.setTimer(10, logAs('b'))
    clock.setTimer(50, logAs('late'))

    await clock.advance(49)
    expect(log).toEqual(['a@10', 'b@10', 'c@30'])
    expect(clock.monoMs()).toBe(49)
    expect(clock.wallMs()).toBe(49)

    await clock.advance(1)
    expect(log.at(-1)).toBe('late@50')
  })

  it('a long promise chain that a timer starts finishes before the next timer fires', async () => {
    const { clock, log, logAs } = setUp()
    const runChain = async () => {
      for (let i = 0; i < 200; i++) await Promise.resolve()
      logAs('chain')()
      clock.setTimer(5, logAs('set by the chain'))
    }
    clock.setTimer(10, () => void runChain())
    clock.setTimer(20, logAs('second'))

    await clock.advance(20)

    expect(log).toEqual(['chain@10', 'set by the chain@15', 'second@20'])
  })

  it('advance runs pending promise callbacks before it moves time', async () => {
    const { clock, log, logAs } = setUp()
    void Promise.resolve().then(() => clock.setTimer(5, logAs('due')))

    await clock.advance(5)

    expect(log).toEqual(['due@5'])
  })

  it('sleep and stepWall move only the wall clock, and do not affect timers', async () => {
    const { clock, log, logAs } = setUp()
    clock.setTimer(10, logAs('a'))

    clock.sleep(1_000)
    await clock.settle()
    expect(clock.monoMs()).toBe(0)
    expect(clock.wallMs()).toBe(1_000)
    expect(log).toHaveLength(0)

    clock.stepWall(-2_000)
    expect(clock.monoMs()).toBe(0)
    expect(clock.wallMs()).toBe(-1_000)

    await clock.advance(10)
    expect(log).toEqual(['a@10'])
  })

  it('block moves both clocks, and the overdue timers fire in one burst at the next settle', async () => {
    const { clock, log, logAs } = setUp()
    clock.setTimer(10, logAs('a'))
    const cancelledBeforeBurst = clock.setTimer(20, logAs('b'))
    clock.setTimer(25, () => {
      logAs('c')()
      cancelledInBurst.cancel()
      clock.setTimer(0, logAs('set in the burst'))
    })
    const cancelledInBurst = clock.setTimer(30, logAs('d'))
    cancelledBeforeBurst.cancel()

    clock.block(40)
    expect(clock.monoMs()).toBe(40)
    expect(clock.wallMs()).toBe(40)
    expect(log).toHaveLength(0)

    await clock.settle()
    expect(log).toEqual(['a@40', 'c@40'])

    // A timer that was set during the burst waits for the next turn, although it is due.
    await clock.settle()
    expect(log.at(-1)).toBe('set in the burst@40')
  })

  it('pending counts the timers that have yet to fire, and keepsAlive is true if any keeps the process alive', async () => {
    const { clock } = setUp()
    const firstTimer = clock.setTimer(10, () => {})
    const secondTimer = clock.setTimer(20, () => {})
    expect(clock.pending).toBe(2)
    expect(clock.keepsAlive).toBe(true)

    firstTimer.keepAlive(false)
    secondTimer.keepAlive(false)
    expect(clock.pending).toBe(2)
    expect(clock.keepsAlive).toBe(false)

    secondTimer.keepAlive(true)
    expect(clock.keepsAlive).toBe(true)

    // Cancelling a timer twice, or after it has fired, must not disturb the count.
    firstTimer.cancel()
    firstTimer.cancel()
    await clock.advance(20)
    secondTimer.cancel()
    expect(clock.pending).toBe(0)
    expect(clock.keepsAlive).toBe(false)
  })

  it('advanceUntil stops as soon as its condition holds or its promise settles, and rejects at its limit', async () => {
    const { clock, log, logAs } = setUp()
    clock.setTimer(10, logAs('a'))
    clock.setTimer(20, logAs('b'))
    clock.setTimer(30, logAs('c'))

    await clock.advanceUntil(() => log.length === 1)
    expect(clock.monoMs()).toBe(10)

    const resolving = new Promise<string>((resolve) => clock.setTimer(5, () => resolve('yes')))
    expect(await clock.advanceUntil(resolving)).toBe('yes')
    expect(clock.monoMs()).toBe(15)

    const rejecting = new Promise<string>((_, reject) => clock.setTimer(1, () => reject(new Error('no'))))
    await expect(clock.advanceUntil(rejecting)).rejects.toThrow('no')

    await expect(clock.advanceUntil(new Promise(() => {}), 100)).rejects.toThrow('not reached within 100 ms')
    expect(clock.monoMs()).toBe(116) // the rejection at 16 ms, plus the limit
    expect(log).toHaveLength(3)

    // A condition that first holds exactly at the limit counts as reached, even though no timer fires then.
    await clock.advanceUntil(() => clock.monoMs() >= 126, 10)
  })

  it('advanceUntil names real I/O as a possible cause when its goal is not reached', async () => {
    await expect(new VirtualClock().advanceUntil(new Promise(() => {}))).rejects.toThrow('does not wait for real I/O')
  })

  it('advance rejects a loop of timers without a delay, and setTimer rejects a delay of NaN', async () => {
    const { clock } = setUp()
    let rounds = 0
    // The clock allows 100,000 timers at one instant. If that check breaks, the loop ends so that the test cannot hang.
    const setNextTimer = () => void clock.setTimer(++rounds < 200_000 ? 0 : 1, setNextTimer)
    setNextTimer()

    await expect(clock.advance(1)).rejects.toThrow('at one instant')
    expect(() => clock.setTimer(Number.NaN, () => {})).toThrow('NaN')
  })
})
