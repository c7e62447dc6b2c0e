// `FlushScheduler` decides when buffered calls are sent to the database as one command.
import { expect, it, vi } from 'vitest'
import { FlushScheduler } from '../../src/core/flush-scheduler.js'
import { VirtualClock } from '../../src/testing/index.js'

/** The test calls `endTurn` to end a turn of the event loop, which runs the callbacks of `clock.soon`. */
function setUp() {
  const endOfTurnCallbacks: (() => void)[] = []
  const clock = Object.assign(new VirtualClock(), { soon: (fn: () => void) => void endOfTurnCallbacks.push(fn) })
  const sendBatch = vi.fn()
  const endTurn = () => endOfTurnCallbacks.splice(0).map((fn) => fn())
  return { scheduler: new FlushScheduler(clock), sendBatch, clock, endTurn }
}

it('with no command in flight, buffered calls are sent in a microtask', async () => {
  const { scheduler, sendBatch } = setUp()
  scheduler.onCommandSent()
  scheduler.onCommandEnded()

  scheduler.scheduleFlush(sendBatch)
  expect(sendBatch).toHaveBeenCalledTimes(0)

  await Promise.resolve()
  expect(sendBatch).toHaveBeenCalledTimes(1)
})

it('while a command hangs, buffered calls are sent at the end of each turn', async () => {
  const { scheduler, sendBatch, clock, endTurn } = setUp()
  scheduler.onCommandSent()

  for (const turn of [1, 2]) {
    scheduler.scheduleFlush(sendBatch)
    await clock.settle() // Runs the microtasks, which must not flush.
    scheduler.scheduleFlush(sendBatch)
    expect(sendBatch).toHaveBeenCalledTimes(turn - 1)

    endTurn()
    expect(sendBatch).toHaveBeenCalledTimes(turn)
  }
})

it('the end of a command sends the buffered calls, and the end of the turn does not send them again', () => {
  const { scheduler, sendBatch, endTurn } = setUp()
  scheduler.onCommandSent()
  scheduler.scheduleFlush(sendBatch)

  scheduler.onCommandEnded()
  expect(sendBatch).toHaveBeenCalledTimes(1)

  endTurn()
  expect(sendBatch).toHaveBeenCalledTimes(1)
})

it('one flush sends each buffer that has calls, once', async () => {
  const { scheduler, sendBatch } = setUp()
  const sendOtherBatch = vi.fn()

  for (const send of [sendBatch, sendOtherBatch, sendBatch]) scheduler.scheduleFlush(send)
  await Promise.resolve()

  expect(sendBatch).toHaveBeenCalledTimes(1)
  expect(sendOtherBatch).toHaveBeenCalledTimes(1)
})
