// @module-tag unit
// `watchForWakeUps` turns a backend's watch of a record into wake-ups for a waiter. These tests cover how it ends.
import { expect, it, vi } from 'vitest'
import { watchForWakeUps } from '../../../../src/stores/shared/versioned/watch.js'
import { VirtualClock } from '../../../../src/testing/index.js'

const baseOptions = {
  clock: new VirtualClock(),
  claim: 'a',
  read: async () => null,
  availabilityOf: () => ({ mayBeFree: true, remainingMs: 0 }),
}

it('a watch whose signal is already aborted ends without calling the backend', async () => {
  const watchRecord = vi.fn(() => [])

  const watch = watchForWakeUps({ ...baseOptions, signal: AbortSignal.abort(), watchRecord })

  expect(await watch.next()).toMatchObject({ done: true })
  expect(watchRecord).not.toHaveBeenCalled()
})

it("a watch fails if the backend's watch ends, so that the waiter watches again", async () => {
  const watch = watchForWakeUps({ ...baseOptions, signal: new AbortController().signal, watchRecord: () => [] })

  await expect(watch.next()).rejects.toThrow('closed unexpectedly')
})
