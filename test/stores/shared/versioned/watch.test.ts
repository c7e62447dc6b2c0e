import { expect, it, vi } from 'vitest'
import { watchForWakeUps } from '../../../../src/stores/shared/versioned/watch.js'
import { VirtualClock } from '../../../../src/testing/index.js'

const parts = {
  clock: new VirtualClock(),
  claim: 'a',
  read: async () => null,
  availabilityOf: () => ({ mayBeFree: true, remainingMs: 0 }),
}

it('a watch whose signal has aborted ends without asking the backend', async () => {
  const records = vi.fn(() => [])
  expect(await watchForWakeUps({ ...parts, signal: AbortSignal.abort(), watchRecord: records }).next()).toMatchObject({
    done: true,
  })
  expect(records).not.toHaveBeenCalled()
})

it("a watch fails if the backend's watch ends, so that the waiter watches again", async () => {
  const watch = watchForWakeUps({ ...parts, signal: new AbortController().signal, watchRecord: () => [] })
  await expect(watch.next()).rejects.toThrow('closed unexpectedly')
})
