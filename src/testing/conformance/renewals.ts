// Cases for renewing many leases in one call. Each lease gets its own outcome, in the order of the requests.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual } from './check.js'

export const renewals: readonly CaseDefinition[] = [
  {
    id: 'G4-renewals-are-answered-one-by-one',
    title: 'of many renewals in one call each gets its own outcome, in order',
    async run(w, [a, b]) {
      const key = (name: string) => `${w.key}${name}`
      const expired = await w.granted(a, { key: key('expired'), ttlMs: w.ttlMs })
      await w.expire(expired, { key: key('expired') })
      await w.granted(a, { key: key('first') })
      await w.granted(b, { key: key('other') })
      await w.granted(a, { key: key('revoked') })
      await w.store.revoke(key('revoked'))
      await w.granted(a, { key: key('released') })
      await w.freed(a, { key: key('released') })
      await w.granted(a, { key: key('last') })

      const keyNames = ['last', 'other', 'expired', 'unknown', 'first', 'revoked', 'released', 'first']
      const outcomes = await w.store.renew(keyNames.map((name) => ({ key: key(name), claim: a, ttlMs: w.longMs })))
      const reasons = outcomes.map((outcome) => (outcome.is === 'lost' ? outcome.reason : outcome.is))
      const expected = ['renewed', 'taken', 'expired', 'expired', 'renewed', 'revoked', 'released', 'renewed']
      checkEqual(reasons, expected, `the outcomes of renewing ${keyNames.join(', ')}`)
    },
  },
  {
    id: 'G4-renewals-of-one-key-by-two-claims',
    title: 'two claims that renew one key in one call get two outcomes',
    async run(w, [a, b]) {
      const grant = await w.granted(b)
      const outcomes = await w.store.renew([a, b, a].map((claim) => ({ key: w.key, claim, ttlMs: w.longMs })))
      checkEqual(
        outcomes.map((outcome) => outcome.is),
        ['lost', 'renewed', 'lost'],
        'the outcomes of a, b and a',
      )
      await w.untouched(b, grant)
    },
  },
  {
    id: 'G4-renewal-of-many',
    title: 'a hundred leases are renewed in one call',
    aboutFault: false,
    async run(w, [a]) {
      const keys = Array.from({ length: 100 }, (_, i) => `${w.key}${i}`)
      await w.forAll(keys, (key) => w.granted(a, { key }))
      const outcomes = await w.store.renew(keys.map((key) => ({ key, claim: a, ttlMs: w.longMs })))
      check(outcomes.length === 100 && outcomes.every(({ is }) => is === 'renewed'), 'all hundred should be renewed')
    },
  },
  {
    id: 'G4-renewal-of-none',
    title: 'renewing nothing gives no outcome, and is no error',
    aboutFault: false,
    async run(w) {
      checkEqual(await w.store.renew([]), [], 'the outcomes')
    },
  },
  {
    id: 'G4-renewal-grants-what-was-asked',
    title: 'a renewal says for how long it was granted: at least what was asked',
    aboutFault: false,
    async run(w, [a]) {
      await w.granted(a, { ttlMs: w.ttlMs })
      const outcome = await w.renew(a)
      check(outcome.is === 'renewed' && outcome.ttlMs >= w.longMs, `the renewed ttl should be at least ${w.longMs}`)
    },
  },
]
