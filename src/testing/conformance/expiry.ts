// Conformance cases for expiry, which is final: an expired lease can be neither renewed nor released. A renewal or
// release that comes too late does not affect the next holder.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { checkEqual } from './check.js'
import { checkTokenAbove, grantAndExpire } from './steps.js'

export const expiry: readonly CaseDefinition[] = [
  {
    id: 'G4-no-renewal-after-expiry',
    title: 'a renewal after the expiry is lost (expired), even if the key is still free',
    async run(w, [a, b]) {
      await grantAndExpire(w, a)
      await w.lost(a, ['expired'])
      await w.granted(b)
    },
  },
  {
    id: 'G4-no-renewal-after-takeover',
    title: 'a renewal after another claim took the key is lost (taken), and does not affect that claim',
    async run(w, [a, b]) {
      await grantAndExpire(w, a)
      const takeover = await w.granted(b)
      await w.lost(a, ['taken'])
      await w.untouched(b, takeover)
    },
  },
  {
    id: 'G4-late-renewal-lends-no-time',
    title: 'a renewal by a former holder does not extend the lease of the current one',
    async run(w, [a, b, c]) {
      await grantAndExpire(w, a)
      const takeover = await w.granted(b, { ttlMs: w.ttlMs })
      await w.lost(a)
      await w.expire(takeover)
      await w.granted(c)
    },
  },
  {
    id: 'G4-no-release-after-expiry',
    title: 'a release past the expiry is lost (expired), and harmless',
    async run(w, [a, b]) {
      await grantAndExpire(w, a)
      await w.releaseIsLost(a, ['expired'])
      await w.granted(b)
    },
  },
  {
    id: 'G4-no-release-after-takeover',
    title: 'a release after another claim took the key is lost (taken), and does not affect that claim',
    async run(w, [a, b, c]) {
      await grantAndExpire(w, a)
      const takeover = await w.granted(b)
      await w.releaseIsLost(a, ['taken'])
      await w.untouched(b, takeover)
      await w.refused(c, 'held')
    },
  },
  {
    id: 'G4-no-return-after-others',
    title: 'a claim that expired stays lost after another has come and gone',
    async run(w, [a, b, c]) {
      await grantAndExpire(w, a)
      await w.granted(b)
      await w.freed(b)
      await w.lost(a, ['expired', 'taken'])
      await w.releaseIsLost(a, ['expired', 'taken'])
      await w.granted(c)
    },
  },
  {
    id: 'G4-new-grant-after-expiry-is-a-new-term',
    title: 'an acquire by an expired claim is a new grant with a new token',
    async run(w, [a]) {
      const first = await grantAndExpire(w, a)
      const second = await w.granted(a)
      checkTokenAbove(second, first.token)
      checkEqual((await w.inspect())?.changes, 2, 'the number of grants')
    },
  },
  {
    id: 'G4-strangers-change-nothing',
    title: 'renewals and releases by a claim that never held are lost, on a held key and on one never seen',
    async run(w, [a, b]) {
      await w.lost(b)
      await w.releaseIsLost(b)
      const grant = await w.granted(a)
      await w.lost(b, ['taken'])
      await w.releaseIsLost(b, ['taken'])
      await w.untouched(a, grant)
    },
  },
  {
    id: 'G4-renewed-lease-has-no-age',
    title: 'a lease that is renewed is held for as long as it is renewed: age is not expiry',
    async run(w, [a, b]) {
      const grant = await w.granted(a, { ttlMs: w.ttlMs })
      checkEqual((await w.renew(a)).is, 'renewed', 'the renewal')
      for (let round = 0; round < 3; round++) {
        await w.expire(grant)
        await w.prune()
        await w.refused(b, 'held')
      }
      await w.untouched(a, grant)
    },
  },
  {
    id: 'G4-renewal-lasts-its-ttl-and-no-longer',
    title: 'a renewed lease whose holder then dies is free one ttl later',
    async run(w, [a, b]) {
      const grant = await w.granted(a, { ttlMs: w.ttlMs })
      for (let round = 0; round < 4; round++)
        checkEqual((await w.renew(a, { ttlMs: w.ttlMs })).is, 'renewed', 'the renewal')
      await w.expire(grant)
      await w.granted(b)
    },
  },
  {
    id: 'G4-renewal-never-shortens',
    title: 'a late renewal, or one with a shorter ttl, does not shorten the lease',
    async run(w, [a, b]) {
      const grant = await w.granted(a)
      checkEqual((await w.renew(a, { ttlMs: w.ttlMs })).is, 'renewed', 'the renewal')
      await w.expire({ ...grant, ttlMs: w.ttlMs })
      await w.refused(b, 'held')
      await w.untouched(a, grant)
    },
  },
  {
    id: 'G4-released-twice',
    title: 'releasing twice returns released twice, and a renewal after it is lost (released)',
    async run(w, [a, b]) {
      await w.granted(a)
      await w.freed(a)
      await w.freed(a)
      await w.lost(a, ['released'])
      const next = await w.granted(b)
      await w.lost(a, ['released'])
      await w.release(a)
      await w.untouched(b, next)
    },
  },
]
