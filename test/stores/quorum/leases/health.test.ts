// @module-tag unit
// A quorum's health check must wait for a slow node exactly as an acquire does, or it would raise a false alarm.
import { expect, it } from 'vitest'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it('a quorum with one full node and one slow node refuses no lock', async () => {
  const clock = new VirtualClock()
  const createNode = (delayMs: number, refusal?: string) =>
    Object.assign(memoryStore({ clock }), {
      findRefusal: () => new Promise<string | undefined>((resolve) => clock.setTimer(delayMs, () => resolve(refusal))),
    })
  const store = quorumStore([createNode(1, 'it is full'), createNode(1), createNode(900)], { clock })

  const refusal = store.findRefusal?.('key', { timeoutMs: 2_000, lateMs: 8_000 })
  await clock.advance(10_000)

  expect(await refusal).toBeUndefined()
})
