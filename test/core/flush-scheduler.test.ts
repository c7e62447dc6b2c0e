import { expect, it, vi } from 'vitest'
import { FlushScheduler } from '../../src/core/flush-scheduler.js'
import { VirtualClock } from '../../src/testing/index.js'

function setUp() {
  const endOfTurn: (() => void)[] = []
  const clock = Object.assign(new VirtualClock(), { soon: (fn: () => void) => void endOfTurn.push(fn) })
  const send = vi.fn()
  const endTurn = () => endOfTurn.splice(0).map((fn) => fn())
  return { schedule: new FlushScheduler(clock, send), send, clock, endTurn }
}

it('with no command in flight, collected calls are sent in a microtask', async () => {
  const { schedule, send } = setUp()
  schedule.onCommandSent()
  schedule.onCommandEnded()
  schedule.scheduleFlush()
  expect(send).toHaveBeenCalledTimes(0)
  await Promise.resolve()
  expect(send).toHaveBeenCalledTimes(1)
})

it('behind a command that hangs, collected calls are sent at the end of each turn', async () => {
  const { schedule, send, clock, endTurn } = setUp()
  schedule.onCommandSent()
  for (const turn of [1, 2]) {
    schedule.scheduleFlush()
    await clock.settle()
    schedule.scheduleFlush()
    expect(send).toHaveBeenCalledTimes(turn - 1)
    endTurn()
    expect(send).toHaveBeenCalledTimes(turn)
  }
})

it('the end of a command sends the collected calls, and the end of the turn does not send them again', () => {
  const { schedule, send, endTurn } = setUp()
  schedule.onCommandSent()
  schedule.scheduleFlush()
  schedule.onCommandEnded()
  expect(send).toHaveBeenCalledTimes(1)
  endTurn()
  expect(send).toHaveBeenCalledTimes(1)
})
