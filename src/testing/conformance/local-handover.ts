// Cases for local handovers. A process passes a lease directly to the next waiter in the same process. Afterwards the
// process informs the store, with a renewal whose field `succeeds` names the previous claim. The new holder uses the
// previous token plus 1, which the store has reserved for this purpose.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { Granted } from '../../protocol/contract.js'
import type { CaseDefinition } from './case.js'
import { checkEqual } from './check.js'
import { checkTokenAbove, grantAndExpire, grantAndQueue, queuedWithLongPoll } from './steps.js'
import type { ConformanceWorld } from './world.js'

const handoverFrom = (claim: string, { token }: Granted) => ({ succeeds: { claim, token: token + 1 } })

async function grantAndHandOver(w: ConformanceWorld, a: string, b: string): Promise<[Granted, Granted]> {
  const first = await w.granted(a)
  checkEqual((await w.renew(b, handoverFrom(a, first))).is, 'renewed', 'the local handover')
  return [first, { ...first, token: first.token + 1 }]
}

export const localHandover: readonly CaseDefinition[] = [
  {
    id: 'G2-successor-has-the-token-left-to-it',
    title: 'a local handover ends the old claim and gives the new one the reserved token',
    async run(w, [a, b, c]) {
      const [, second] = await grantAndHandOver(w, a, b)
      await w.untouched(b, second)
      await w.lost(a, ['released'])
      await w.refused(a, 'ended')
      await w.refused(c, 'held')
      await w.freed(b)
      checkTokenAbove(await w.granted(c), second.token)
    },
  },
  {
    id: 'G2-token-of-a-successor-not-heard-of',
    title: 'the token reserved for a local handover is skipped after an expiry or a withdrawal',
    async run(w, [a, b, c]) {
      const first = await grantAndExpire(w, a)
      const second = await w.granted(b)
      checkTokenAbove(second, first.token + 1)
      await w.withdraw(b)
      checkTokenAbove(await w.granted(c), second.token + 1)
    },
  },
  {
    id: 'G3-succession-repeated',
    title: 'a repeated local handover is a renewal: it keeps the token and counts as one grant',
    async run(w, [a, b]) {
      const [first, second] = await grantAndHandOver(w, a, b)
      checkEqual((await w.renew(b, handoverFrom(a, first))).is, 'renewed', 'the repeated renewal')
      await w.untouched(b, second)
      checkEqual((await w.inspect())?.changes, 2, 'the number of grants')
      await w.freed(b)
      await w.lost(b, ['released'], handoverFrom(a, first))
    },
  },
  {
    id: 'G4-succession-prolongs',
    title: 'a local handover starts a new ttl, which a repeat does not shorten',
    async run(w, [a, b, c]) {
      const first = await w.granted(a, { ttlMs: w.ttlMs })
      checkEqual((await w.renew(b, handoverFrom(a, first))).is, 'renewed', 'the local handover')
      checkEqual((await w.renew(b, { ...handoverFrom(a, first), ttlMs: w.ttlMs })).is, 'renewed', 'the repeat')
      await w.expire(first)
      await w.refused(c, 'held')
    },
  },
  {
    id: 'G4-succession-of-an-expired-claim',
    title: 'a local handover from an expired claim is lost, even if the key is still free',
    async run(w, [a, b, c]) {
      const first = await grantAndExpire(w, a)
      await w.lost(b, ['expired'], handoverFrom(a, first))
      checkEqual((await w.inspect())?.state, 'free', 'the state')
      await w.untouched(c, await w.granted(c))
    },
  },
  {
    id: 'G4-succession-when-another-holds',
    title: 'a local handover from a former holder is lost, and leaves the current holder alone',
    async run(w, [a, b, c]) {
      const first = await grantAndExpire(w, a)
      const takeover = await w.granted(c)
      await w.lost(b, ['taken', 'expired'], handoverFrom(a, first))
      await w.untouched(c, takeover)
    },
  },
  {
    id: 'G1-local-handover-needs-the-holder',
    title: 'a local handover from a claim that never held the key is lost, even with the reserved token',
    async run(w, [a, b, c]) {
      const grant = await w.granted(a)
      await w.lost(c, [], handoverFrom(b, grant))
      await w.untouched(a, grant)
    },
  },
  {
    id: 'G6-withdrawn-successor',
    title: 'a local handover is lost if either of its claims was withdrawn',
    async run(w, [a, b, c]) {
      const first = await w.granted(a)
      await w.withdraw(b)
      await w.lost(b, ['released'], handoverFrom(a, first))
      await w.untouched(a, first)
      await w.withdraw(a)
      await w.lost(c, ['released'], handoverFrom(a, first))
      checkEqual((await w.inspect())?.state, 'free', 'the state')
    },
  },
  {
    id: 'G1-succession-of-a-revoked-claim',
    title: 'a local handover from a revoked claim is lost, and the key stays taken until it expires',
    async run(w, [a, b, c]) {
      const first = await w.granted(a)
      await w.store.revoke(w.key)
      await w.lost(b, ['revoked'], handoverFrom(a, first))
      await w.refused(c, 'held')
      checkEqual((await w.inspect())?.claim, a, 'the claim on record')
    },
  },
  {
    id: 'G8-succession-keeps-the-queue',
    title: 'a local handover bypasses the queue, and the waiters keep their places',
    needs: ['fair'],
    async run(w, [a, b, c, d]) {
      const first = await grantAndQueue(w, a, [c])
      checkEqual((await w.renew(b, handoverFrom(a, first))).is, 'renewed', 'the local handover')
      checkEqual(await w.waiters(), [w.holder(c)], 'the queue')
      await w.freed(b)
      await w.refused(d, 'reserved')
      await w.granted(c, queuedWithLongPoll(w))
    },
  },
]
