// Cases for the option `limit`, which lets several claims hold one key, each with its own token and expiry.
import type { CaseDefinition } from './case.js'
import { check, checkEqual, checkFields } from './check.js'

const two = { limit: 2 }
const three = { limit: 3 }

export const limit: readonly CaseDefinition[] = [
  {
    id: 'G1-limit-counts-holders',
    title: 'a key with limit 2 has two holders, and each release frees one place',
    async run(w, [a, b, c, d]) {
      await w.granted(a, two)
      const { token } = await w.granted(b, two)
      checkFields(await w.refused(c, 'held', two), { holder: w.holder(a), token }, 'the refusal')
      await w.freed(a)
      await w.granted(c, two)
      await w.refused(d, 'held', two)
      await w.sharedBy(b, c)
    },
  },
  {
    id: 'G1-limit-under-concurrent-requests',
    title: 'of twelve concurrent requests with limit 3, exactly three are granted',
    async run(w) {
      const answers = await Promise.all([...w.claims(), ...w.claims()].map((claim) => w.acquire(claim, three)))
      checkEqual(answers.filter(({ is }) => is === 'granted').length, 3, 'the number of grants')
    },
  },
  {
    id: 'G1-limit-smallest-counts',
    title: 'the smallest limit among the holders and the request counts, until its holder leaves',
    async run(w, [a, b, c, d]) {
      await w.granted(a, three)
      await w.granted(b, two)
      await w.refused(c, 'held', three)
      await w.freed(b)
      await w.granted(c, three)
      await w.refused(d, 'held', two)
      await w.granted(d, three)
    },
  },
  {
    id: 'G1-limit-excludes-plain-holders',
    title: 'a request without a limit, or with limit 1, never holds the key together with another',
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.refused(b, 'held', three)
      await w.freed(a)
      await w.granted(b, three)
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
      const first = await w.granted(a, two)
      const second = await w.granted(b, two)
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
      const first = await w.granted(a, two)
      await w.granted(b, two)
      for (const ttlMs of [3 * w.longMs, w.longMs])
        checkEqual((await w.granted(a, { ...two, ttlMs })).token, first.token, 'the token of the repeat')
      const [{ remainingMs = 0 } = {}] = await w.sharedBy(a, b)
      check(remainingMs > 2 * w.longMs, `the longest ttl should count, but ${remainingMs} ms remain`)
    },
  },
  {
    id: 'G4-limit-holders-expire-separately',
    title: 'one holder of a shared key expires and loses its place, although another is renewed',
    async run(w, [a, b, c]) {
      await w.granted(a, two)
      const short = await w.granted(b, { ...two, ttlMs: w.ttlMs })
      checkEqual((await w.renew(a)).is, 'renewed', 'the renewal')
      await w.expire(short)
      await w.sharedBy(a)
      await w.lost(b, ['expired'])
      await w.releaseIsLost(b, ['expired'])
      await w.refused(c, 'held')
      check((await w.granted(b, two)).token > short.token, 'an expired claim should get a new token')
      await w.sharedBy(a, b)
    },
  },
  {
    id: 'G4-limit-key-is-free-after-the-last-expiry',
    title: 'a shared key is free when its last holder has expired, even if a released one had a longer ttl',
    async run(w, [a, b, c]) {
      await w.granted(a, two)
      const short = await w.granted(b, { ...two, ttlMs: w.ttlMs })
      await w.freed(a)
      await w.expire(short)
      checkEqual(await w.listed(), [], 'the held keys')
      await w.untouched(c, await w.granted(c))
    },
  },
  {
    id: 'G4-limit-renewals-in-one-call',
    title: 'one call renews several holders of a key, each for its own ttl, and shortens no lease',
    async run(w, [a, b, c]) {
      for (const claim of [a, b]) await w.granted(claim, { ...three, ttlMs: 2 * w.longMs })
      const outcomes = await w.store.renew([
        { key: w.key, claim: a, ttlMs: 3 * w.longMs },
        { key: w.key, claim: c, ttlMs: w.longMs },
        { key: w.key, claim: b, ttlMs: w.longMs },
      ])
      checkEqual(outcomes.map(({ is }) => is).join(), 'renewed,lost,renewed', 'the outcomes')
      const hours = (await w.sharedBy(a, b)).map(({ remainingMs }) => Math.round(remainingMs / w.longMs))
      checkEqual(hours, [3, 2], 'the remaining hours')
    },
  },
  {
    id: 'G4-limit-last-renewal',
    title: 'a last renewal shortens the lease of one holder of a shared key',
    needs: ['lastRenewal'],
    async run(w, [a, b]) {
      const grant = await w.granted(a, two)
      await w.granted(b, two)
      checkEqual((await w.renew(a, { ttlMs: w.ttlMs, last: true })).is, 'renewed', 'the last renewal')
      await w.expire({ ...grant, ttlMs: w.ttlMs })
      await w.sharedBy(b)
    },
  },
  {
    id: 'G6-limit-ended-claims-do-not-return',
    title: 'a withdrawn or just released holder of a shared key is refused, and the other holders stay',
    async run(w, [a, b, c]) {
      for (const claim of [a, b, c]) await w.granted(claim, three)
      await w.withdraw(a)
      await w.freed(c)
      await w.freed(c)
      for (const claim of [a, c]) {
        await w.refused(claim, 'ended', three)
        await w.lost(claim, ['released'])
      }
      await w.sharedBy(b)
    },
  },
  {
    id: 'G1-limit-handover',
    title: 'a handover passes on one place of a shared key, but not to a claim that needs the key alone',
    async run(w, [a, b, c, d]) {
      for (const claim of [a, b]) await w.granted(claim, two)
      const grant = await w.granted(c, { ...two, replaces: a })
      checkEqual(grant.replaced, true, 'replaced')
      checkEqual(await w.granted(c, { ...two, replaces: a }), grant, 'the repeated handover')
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
      await w.granted(a, two)
      const { token } = await w.granted(b, two)
      await w.lost(c, [], { succeeds: { claim: b, token: token + 1 } })
      await w.sharedBy(a, b)
    },
  },
  {
    id: 'G4-limit-revoke',
    title: 'revoke stops the renewals of all current holders, which keep their places until they release',
    async run(w, [a, b, c]) {
      for (const claim of [a, b]) await w.granted(claim, two)
      checkEqual((await w.store.revoke(w.key))?.holders?.length, 2, 'the number of revoked holders')
      for (const claim of [a, b]) await w.lost(claim, ['revoked'])
      await w.refused(b, 'revoked', two)
      await w.refused(c, 'held', two)
      await w.freed(a)
      await w.granted(c, two)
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
      for (const claim of [a, b]) await w.granted(claim, two)
      await w.store.revoke(w.key, { force: true })
      for (const claim of [a, b]) {
        await w.lost(claim, ['revoked'])
        await w.refused(claim, 'ended', two)
      }
      await w.granted(c)
    },
  },
  {
    id: 'G13-limit-record',
    title: 'inspect and list show every holder of a shared key, oldest first',
    async run(w, [a, b]) {
      const asked = { holder: 'é "b", \\ |\u{1F600}', limit: 1_000, meta: { tags: ['x', 1.5, null, {}, []] } }
      const first = await w.granted(a, two)
      const { token } = await w.granted(b, { ...asked, ttlMs: 2 * w.longMs })
      const [oldest = null, newest = null] = await w.sharedBy(a, b)
      checkFields(oldest, { holder: w.holder(a), token: first.token, limit: 2, meta: null }, 'the first holder')
      checkFields(newest, { ...asked, token }, 'the second holder')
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
      for (const claim of [a, b]) await w.granted(claim, two)
      await w.freed(a)
      await w.prune()
      await w.sharedBy(b)
    },
  },
]
