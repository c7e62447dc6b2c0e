// Cases for handovers. A handover is an acquire whose field `replaces` names the claim that holds the key. The store
// ends that claim and grants the key to the new claim in one atomic step.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual, checkFields } from './check.js'
import { checkTokenAbove, grantAndExpire } from './steps.js'

export const handover: readonly CaseDefinition[] = [
  {
    id: 'G2-handover-has-a-new-token',
    title: 'a handover ends the old claim and grants the new one in one step, with a higher token',
    async run(w, [a, b, c]) {
      const first = await w.granted(a)
      const second = await w.granted(b, { replaces: a })
      checkEqual(second.replaced, true, 'replaced')
      checkTokenAbove(second, first.token)
      await w.untouched(b, second)
      checkEqual((await w.inspect())?.holder, w.holder(b), 'the holder')
      await w.lost(a, ['released'])
      await w.refused(c, 'held')
    },
  },
  {
    id: 'G1-replaces-a-claim-that-was-read',
    title: 'a caller replaces the claim that inspect showed; a second caller that read the same claim is refused',
    async run(w, [a, b, c, d]) {
      const otherStore = w.canOpen ? await w.open() : w.store
      await w.granted(a, { meta: 1 })
      const replaces = (await w.inspect({ on: otherStore }))?.claim ?? ''
      const second = await w.granted(b, { replaces, meta: 2 }, otherStore)
      checkEqual(second.replaced, true, 'replaced')

      await w.refused(c, 'held', { replaces, meta: 3 })
      checkFields(await w.inspect(), { state: 'held', claim: b, token: second.token, meta: 2 }, 'the record')
      await w.lost(a)

      await w.granted(d, { replaces: b, meta: 4 })
      checkFields(await w.inspect({ on: otherStore }), { state: 'held', claim: d, meta: 4 }, 'the record')
    },
  },
  {
    id: 'G1-release-during-a-handover',
    title: 'a release or a renewal that overlaps with a handover leaves the new holder alone',
    async run(w, [a, b, c]) {
      await w.granted(a)
      const [, second] = await Promise.all([w.release(a), w.granted(b, { replaces: a })])
      await w.untouched(b, second)

      const replaces = (await w.inspect())?.claim ?? ''
      const [, third] = await Promise.all([w.renew(b, { ttlMs: 3 * w.longMs }), w.granted(c, { replaces })])
      await w.untouched(c, third)
      const remainingMs = (await w.inspect())?.remainingMs ?? 0
      check(remainingMs < 2 * w.longMs, `the renewal of claim b should not extend claim c to ${remainingMs} ms`)
    },
  },
  {
    id: 'G6-replaced-claim-does-not-return',
    title: 'the claim that was replaced is refused, and its release and withdrawal leave the new one alone',
    async run(w, [a, b]) {
      await w.granted(a)
      const second = await w.granted(b, { replaces: a })
      await w.refused(a, 'ended')
      await w.release(a)
      await w.withdraw(a)
      await w.untouched(b, second)
    },
  },
  {
    id: 'G3-handover-repeated',
    title: 'a handover whose response was lost is repeated, and gets the same token',
    async run(w, [a, b]) {
      await w.granted(a)
      const second = await w.granted(b, { replaces: a })
      const repeat = await w.granted(b, { replaces: a })
      checkEqual(repeat.token, second.token, 'the token of the repeat')
      checkEqual(repeat.replaced, true, 'replaced in the repeated response')
      await w.untouched(b, second)
    },
  },
  {
    id: 'G4-handover-of-an-expired-claim',
    title: 'a handover from a claim that has expired is an ordinary acquire, and says so',
    async run(w, [a, b]) {
      const first = await grantAndExpire(w, a)
      const second = await w.granted(b, { replaces: a })
      checkEqual(second.replaced, false, 'replaced')
      checkTokenAbove(second, first.token)
    },
  },
  {
    id: 'G4-handover-when-another-holds',
    title: 'a handover from a claim that lost the key to another is refused, and leaves the other alone',
    async run(w, [a, b, c]) {
      await grantAndExpire(w, a)
      const takeover = await w.granted(c)
      const refusal = await w.refused(b, 'held', { replaces: a })
      checkEqual(refusal.replaced, false, 'replaced')
      await w.untouched(c, takeover)
    },
  },
  {
    id: 'G6-handover-to-a-withdrawn-claim',
    title: 'a handover whose two claims were withdrawn does not take the key when it arrives',
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.withdraw(b)
      await w.withdraw(a)
      await w.refused(b, 'ended', { replaces: a })
      const grant = await w.granted(c)
      await w.refused(b, 'ended', { replaces: a })
      await w.untouched(c, grant)
    },
  },
]
