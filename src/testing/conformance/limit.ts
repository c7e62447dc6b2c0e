// Conformance cases for semaphores: with `limit`, a key can have several holders, each with its own token and expiry.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual, checkFields } from './check.js'

const limitTwo = { limit: 2 }
const limitThree = { limit: 3 }

export const limit: readonly CaseDefinition[] = [
  {
    id: 'G1-limit-counts-holders',
    title: 'a key with limit 2 has two holders, and each release frees one place',
    async run(w, [a, b, c, d]) {
      await w.granted(a, limitTwo)
      const { token } = await w.granted(b, limitTwo)
      checkFields(await w.refused(c, 'held', limitTwo), { holder: w.holder(a), token }, 'the refusal')
      await w.freed(a)
      await w.granted(c, limitTwo)
      await w.refused(d, 'held', limitTwo)
      await w.sharedBy(b, c)
    },
  },
  {
    id: 'G1-limit-under-concurrent-requests',
    title: 'of twelve concurrent requests with limit 3, exactly three are granted',
    async run(w) {
      const answers = await Promise.all([...w.claims(), ...w.claims()].map((claim) => w.acquire(claim, limitThree)))
      checkEqual(answers.filter(({ is }) => is === 'granted').length, 3, 'the number of grants')
    },
  },
  {
    id: 'G1-limit-smallest-counts',
    title: 'the smallest limit among the holders and the request counts, until its holder leaves',
    async run(w, [a, b, c, d]) {
      await w.granted(a, limitThree)
      await w.granted(b, limitTwo)
      await w.refused(c, 'held', limitThree)
      await w.freed(b)
      await w.granted(c, limitThree)
      await w.refused(d, 'held', limitTwo)
      await w.granted(d, limitThree)
    },
  },
  {
    id: 'G1-limit-excludes-plain-holders',
    title: 'a request without a limit, or with limit 1, never holds the key together with another',
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.refused(b, 'held', limitThree)

      await w.freed(a)
      await w.granted(b, limitThree)
      await w.refused(c, 'held')
      await w.refused(c, 'held', { limit: 1 })

      await w.freed(b)
      await w.untouched(c, await w.granted(c, { limit: 1 }))
      checkEqual((await w.inspect())?.holders, undefined, 'holders of a key that is held exclusively')
    },
  },
  {
    id: 'G2-limit-tokens-rise',
    title: 'each holder of a shared key, and an exclusive holder after them, gets a higher token',
    async run(w, [a, b, c]) {
      const first = await w.granted(a, limitTwo)
      const second = await w.granted(b, limitTwo)
      await w.freed(b)
      await w.freed(a)
      const third = await w.granted(c)
      const tokens = [first.token, second.token, third.token]
      check(first.token < second.token && second.token < third.token, `the tokens should increase, but are ${tokens}`)
    },
  },
  {
    id: 'G3-limit-repeat-keeps-its-place',
    title: 'a repeated acquire of a shared key keeps its token and place, and extends but never shortens its lease',
    async run(w, [a, b]) {
      const first = await w.granted(a, limitTwo)
      await w.granted(b, limitTwo)
      for (const ttlMs of [3 * w.longMs, w.longMs])
        checkEqual((await w.granted(a, { ...limitTwo, ttlMs })).token, first.token, 'the token of the repeat')
      const [{ remainingMs = 0 } = {}] = await w.sharedBy(a, b)
      check(remainingMs > 2 * w.longMs, `the longest ttl should count, but ${remainingMs} ms remain`)
    },
  },
  {
    id: 'G4-limit-holders-expire-separately',
    title: 'one holder of a shared key expires and loses its place, although another is renewed',
    async run(w, [a, b, c]) {
      await w.granted(a, limitTwo)
      const shortGrant = await w.granted(b, { ...limitTwo, ttlMs: w.ttlMs })
      checkEqual((await w.renew(a)).is, 'renewed', 'the renewal')

      await w.expire(shortGrant)
      await w.sharedBy(a)
      await w.lost(b, ['expired'])
      await w.releaseIsLost(b, ['expired'])
      await w.refused(c, 'held')

      check((await w.granted(b, limitTwo)).token > shortGrant.token, 'an expired claim should get a new token')
      await w.sharedBy(a, b)
    },
  },
  {
    id: 'G4-limit-key-is-free-after-the-last-expiry',
    title: 'a shared key is free when its last holder has expired, even if a released one had a longer ttl',
    async run(w, [a, b, c]) {
      await w.granted(a, limitTwo)
      const shortGrant = await w.granted(b, { ...limitTwo, ttlMs: w.ttlMs })
      await w.freed(a)
      await w.expire(shortGrant)
      checkEqual(await w.listed(), [], 'the held keys')
      await w.untouched(c, await w.granted(c))
    },
  },
  {
    id: 'G4-limit-renewals-in-one-call',
    title: 'one call renews several holders of a key, each for its own ttl, and shortens no lease',
    async run(w, [a, b, c]) {
      for (const claim of [a, b]) await w.granted(claim, { ...limitThree, ttlMs: 2 * w.longMs })
      const outcomes = await w.store.renew([
        { key: w.key, claim: a, ttlMs: 3 * w.longMs },
        { key: w.key, claim: c, ttlMs: w.longMs },
        { key: w.key, claim: b, ttlMs: w.longMs },
      ])
      checkEqual(outcomes.map(({ is }) => is).join(), 'renewed,lost,renewed', 'the outcomes')
      // `w.longMs` is one hour.
      const hours = (await w.sharedBy(a, b)).map(({ remainingMs }) => Math.round(remainingMs / w.longMs))
      checkEqual(hours, [3, 2], 'the remaining hours')
    },
  },
  {
    id: 'G4-limit-last-renewal',
    title: 'a last renewal shortens the lease of one holder of a shared key',
    needs: ['lastRenewal'],
    async run(w, [a, b]) {
      const grant = await w.granted(a, limitTwo)
      await w.granted(b, limitTwo)
      checkEqual((await w.renew(a, { ttlMs: w.ttlMs, last: true })).is, 'renewed', 'the last renewal')
      await w.expire({ ...grant, ttlMs: w.ttlMs })
      await w.sharedBy(b)
    },
  },
  {
    id: 'G6-limit-ended-claims-do-not-return',
    title: 'a withdrawn or just released holder of a shared key is refused, and the other holders stay',
    async run(w, [a, b, c]) {
      for (const claim of [a, b, c]) await w.granted(claim, limitThree)
      await w.withdraw(a)
      await w.freed(c)
      await w.freed(c)
      for (const claim of [a, c]) {
        await w.refused(claim, 'ended', limitThree)
        await w.lost(claim, ['released'])
      }
      await w.sharedBy(b)
    },
  },
  {
    id: 'G1-limit-handover',
    title: 'a handover passes on one place of a shared key, but not to a claim that needs the key alone',
    async run(w, [a, b, c, d]) {
      for (const claim of [a, b]) await w.granted(claim, limitTwo)
      const grant = await w.granted(c, { ...limitTwo, replaces: a })
      checkEqual(grant.replaced, true, 'replaced')
      checkEqual(await w.granted(c, { ...limitTwo, replaces: a }), grant, 'the repeated handover')
      await w.sharedBy(b, c)
      checkEqual((await w.refused(d, 'held', { replaces: c })).replaced, true, 'replaced')
      await w.sharedBy(b)
    },
  },
  {
    id: 'G1-limit-has-no-local-handover',
    title: 'a local handover from a holder of a shared key is refused',
    needs: ['successors'],
    async run(w, [a, b, c]) {
      await w.granted(a, limitTwo)
      const { token } = await w.granted(b, limitTwo)
      await w.lost(c, [], { succeeds: { claim: b, token: token + 1 } })
      await w.sharedBy(a, b)
    },
  },
  {
    id: 'G4-limit-revoke',
    title: 'revoke stops the renewals of all current holders, which keep their places until they release',
    async run(w, [a, b, c]) {
      for (const claim of [a, b]) await w.granted(claim, limitTwo)
      checkEqual((await w.store.revoke(w.key))?.holders?.length, 2, 'the number of revoked holders')
      for (const claim of [a, b]) await w.lost(claim, ['revoked'])
      await w.refused(b, 'revoked', limitTwo)
      await w.refused(c, 'held', limitTwo)

      await w.freed(a)
      await w.granted(c, limitTwo)
      checkEqual((await w.renew(c)).is, 'renewed', 'the renewal of a later holder')
      checkFields(await w.inspect(), { revoked: true }, 'the record with a revoked holder')

      await w.freed(b)
      checkFields(await w.inspect(), { revoked: false }, 'the record after the revoked holders have left')
    },
  },
  {
    id: 'G6-limit-revoke-by-force',
    title: 'revoke with force ends all holders of a shared key permanently',
    async run(w, [a, b, c]) {
      for (const claim of [a, b]) await w.granted(claim, limitTwo)
      await w.store.revoke(w.key, { force: true })
      for (const claim of [a, b]) {
        await w.lost(claim, ['revoked'])
        await w.refused(claim, 'ended', limitTwo)
      }
      await w.granted(c)
    },
  },
  {
    id: 'G13-limit-record',
    title: 'inspect and list show every holder of a shared key, oldest first',
    async run(w, [a, b]) {
      const request = { holder: 'é "b", \\ |\u{1F600}', limit: 1_000, meta: { tags: ['x', 1.5, null, {}, []] } }
      const first = await w.granted(a, limitTwo)
      const { token } = await w.granted(b, { ...request, ttlMs: 2 * w.longMs })

      const [oldest = null, newest = null] = await w.sharedBy(a, b)
      checkFields(oldest, { holder: w.holder(a), token: first.token, limit: 2, meta: null }, 'the first holder')
      checkFields(newest, { ...request, token }, 'the second holder')

      const record = await w.inspect()
      checkFields(record, { state: 'held', claim: a, holder: w.holder(a), token, changes: 2, meta: null }, 'the record')
      checkEqual(Math.round((record?.remainingMs ?? 0) / w.longMs), 2, 'the hours until the last holder expires')

      const listed: unknown[] = []
      for await (const { holders } of w.store.list({ prefix: w.key })) listed.push(holders?.map(({ claim }) => claim))
      checkEqual(listed, [[a, b]], 'the holders that list shows')
    },
  },
  {
    id: 'G1-limit-survives-pruning',
    title: 'pruning keeps a shared key while any of its holders is left',
    needs: ['prune'],
    async run(w, [a, b]) {
      for (const claim of [a, b]) await w.granted(claim, limitTwo)
      await w.freed(a)
      await w.prune()
      await w.sharedBy(b)
    },
  },
]
