// @module-tag unit
// A quorum's health check must wait for a slow node exactly as an acquire does, or it would raise a false alarm.
import { expect, it } from 'vitest'
import type { CallOptions, LeaseStore } from '../../../../src/protocol/contract.js'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'

/** The first of three nodes is full, and the last answers after `lastNodeDelayMs`. */
function createQuorum(clock: VirtualClock, lastNodeDelayMs: number): LeaseStore {
  const createNode = (delayMs: number, refusal?: string) =>
    Object.assign(memoryStore({ clock }), {
      findRefusal: () => new Promise<string | undefined>((resolve) => clock.setTimer(delayMs, () => resolve(refusal))),
    })
  return quorumStore([createNode(1, 'it is full'), createNode(1), createNode(lastNodeDelayMs)], { clock })
}

const findRefusal = async (store: LeaseStore, call: CallOptions) => store.findRefusal?.('key', call)

it('a quorum with one full node and one slow node refuses no lock', async () => {
  const clock = new VirtualClock()

  const refusal = findRefusal(createQuorum(clock, 900), { timeoutMs: 2_000, lateMs: 8_000 })
  await clock.advance(10_000)

  expect(await refusal).toBeUndefined()
})

it('a quorum with one full node and one silent node is reported as soon as an acquire would fail', async () => {
  const clock = new VirtualClock()
  const store = createQuorum(clock, 3_600_000)
  const startMs = clock.monoMs()

  const refusal = await clock.advanceUntil(findRefusal(store, { timeoutMs: 3_000, lateMs: 117_000 }))

  expect(refusal).toMatch(/it is full.*did not respond/)
  expect(clock.monoMs() - startMs).toBeLessThan(20_000)
})
