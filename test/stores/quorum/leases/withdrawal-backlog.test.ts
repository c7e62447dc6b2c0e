// @module-tag unit
// Withdrawals are retried for a minute, and sent to a node only a few at a time. These tests queue more of them for a
// hung node than can be tried within that minute, in virtual time.
import { expect, it } from 'vitest'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { QuorumNode, ServerIdRegistry } from '../../../../src/stores/quorum/driver/node.js'
import { toClaimId } from '../../../../src/stores/quorum/leases/claims.js'
import { WithdrawalQueue } from '../../../../src/stores/quorum/leases/withdrawals.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { seededRandom } from '../../../../src/testing/random.js'

const KEYS = Array.from({ length: 1_000 }, (_, i) => `order:${i}`)
const TIMEOUT_MS = 5_000

/** Queues a withdrawal for each key. The node hangs for `hangMs`, and is slow but healthy afterwards. */
function createBacklog(hangMs: number) {
  const clock = new VirtualClock()
  const confirmedKeys = new Set<string>()
  const healthyAtMs = clock.monoMs() + hangMs
  const withdraw = (key: string) =>
    new Promise<void>((resolve) => {
      if (clock.monoMs() < healthyAtMs) return
      confirmedKeys.add(key)
      clock.setTimer(2_000, resolve)
    })
  const node = new QuorumNode(
    { ...memoryStore({ clock }), serverId: async () => 'id', withdraw },
    0,
    clock,
    new ServerIdRegistry(),
  )

  const withdrawals = new WithdrawalQueue([node], clock, seededRandom(1), TIMEOUT_MS)
  for (const key of KEYS) withdrawals.enqueue(key, 'claim', [0], 0)

  return {
    clock,
    confirmedKeys,
    countPending: () => KEYS.filter((key) => withdrawals.pendingNodes(toClaimId(key, 'claim'))).length,
  }
}

it('withdrawals for a hung node are dropped after a minute, even those that were never sent', async () => {
  const { clock, countPending } = createBacklog(Number.POSITIVE_INFINITY)

  await clock.advance(59_000)
  expect(countPending()).toBe(KEYS.length)

  await clock.advance(3 * TIMEOUT_MS)
  expect(countPending()).toBe(0)
})

it('a slow node that recovers within the minute gets every withdrawal, even if that takes longer', async () => {
  const { clock, confirmedKeys, countPending } = createBacklog(50_000)

  await clock.advance(300_000)

  expect(confirmedKeys.size).toBe(KEYS.length)
  expect(countPending()).toBe(0)
})
