// A hung node gets more withdrawals than can time out in their minute, in virtual time.
import { expect, it } from 'vitest'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { QuorumNode, ServerIdRegistry } from '../../../../src/stores/quorum/driver/node.js'
import { toClaimId } from '../../../../src/stores/quorum/leases/claims.js'
import { WithdrawalQueue } from '../../../../src/stores/quorum/leases/withdrawals.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { seededRandom } from '../../../../src/testing/random.js'

const KEYS = Array.from({ length: 1_000 }, (_, i) => `order:${i}`)
const TIMEOUT_MS = 5_000

/** The node hangs for `hangMs`, and is slow but healthy afterwards. */
function backlog(hangMs: number) {
  const clock = new VirtualClock()
  const [confirmed, healthyAtMs] = [new Set<string>(), clock.monoMs() + hangMs]
  const withdraw = (key: string) =>
    new Promise<void>((resolve) => {
      if (clock.monoMs() < healthyAtMs) return
      confirmed.add(key)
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
    confirmed,
    pending: () => KEYS.filter((key) => withdrawals.pendingNodes(toClaimId(key, 'claim'))).length,
  }
}

it('the withdrawals for a hung node leave the memory after their minute, even if they never had their turn', async () => {
  const { clock, pending } = backlog(Number.POSITIVE_INFINITY)
  await clock.advance(59_000)
  expect(pending()).toBe(KEYS.length)
  await clock.advance(3 * TIMEOUT_MS)
  expect(pending()).toBe(0)
})

it('a slow node that recovers within the minute gets every withdrawal, also after that minute', async () => {
  const { clock, confirmed, pending } = backlog(50_000)
  await clock.advance(300_000)
  expect([confirmed.size, pending()]).toEqual([KEYS.length, 0])
})
