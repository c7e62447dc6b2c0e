// Cases for `revoke`. The store refuses to renew a revoked lease, but keeps the key taken until the lease expires or is
// released. This gives the holder time to stop. With the option `force`, the key is free at once.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { checkEqual, checkFields } from './check.js'
import { lagMs, mayLag } from './lag.js'
import { checkTokenAbove, grantAndExpire } from './steps.js'

export const revocation: readonly CaseDefinition[] = [
  {
    id: 'G1-revoked-term-runs-out',
    title: 'a revoked lease cannot be renewed (revoked), and keeps the key until it expires',
    async run(w, [a, b]) {
      const first = await w.granted(a, { ttlMs: w.ttlMs })
      const record = await w.store.revoke(w.key)
      checkFields(record, { state: 'held', claim: a, token: first.token }, 'the record returned by revoke')
      await w.refused(b, 'held')
      await w.lost(a, ['revoked'])

      await w.expire(first)
      await w.lost(a)
      const second = await w.granted(b)
      checkTokenAbove(second, first.token)
      checkEqual((await w.renew(b)).is, 'renewed', 'the renewal of the next holder')
    },
  },
  {
    id: 'G1-revoked-holder-may-not-ask-again',
    title: 'a revoked holder does not get around it by repeating its acquire (revoked)',
    async run(w, [a, b]) {
      const grant = await w.granted(a, { ttlMs: w.ttlMs })
      await w.store.revoke(w.key)
      await w.refused(a, 'revoked')
      await w.expire(grant)
      await w.granted(b)
    },
  },
  {
    id: 'G1-revoked-holder-may-release',
    title: 'the release of a revoked lease frees the key immediately',
    async run(w, [a, b]) {
      await w.granted(a)
      await w.store.revoke(w.key)
      await w.refused(b, 'held')
      await w.freed(a)
      await w.granted(b)
    },
  },
  {
    id: 'G1-revocation-is-shown',
    title: 'inspect shows that a lease is revoked, and that the next one is not',
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.store.revoke(w.key)
      checkFields(await w.inspect(), { state: 'held', claim: a, revoked: true }, 'the record of the revoked lease')

      await w.freed(a)
      await w.granted(b)
      checkFields(await w.inspect(), { state: 'held', claim: b, revoked: false }, 'the record of the next lease')

      await w.freed(b)
      const grant = await w.granted(c, { ttlMs: w.ttlMs })
      await w.store.revoke(w.key)
      await w.expire(grant)
      checkFields(
        await w.inspect(),
        { state: 'free', revoked: false },
        'the record of a revoked lease that has expired',
      )
    },
  },
  {
    id: 'G2-force-frees-at-once',
    title:
      'a forced revocation frees the key immediately: the next holder has a higher token, and the old lease is lost (revoked)',
    async run(w, [a, b]) {
      const first = await w.granted(a)
      const record = await w.store.revoke(w.key, { force: true })
      checkFields(record, { state: 'held', claim: a, token: first.token }, 'the record returned by revoke')

      const second = await w.granted(b)
      checkTokenAbove(second, first.token)
      await w.lost(a, ['revoked'])
      await w.refused(a, 'ended')
      await w.release(a)
      await w.untouched(b, second)
    },
  },
  {
    id: 'G13-forced-out-is-told-at-release',
    title: 'a release after a forced revocation is lost (revoked), even if the key is still free',
    async run(w, [a]) {
      await w.granted(a)
      await w.store.revoke(w.key, { force: true })
      await w.releaseIsLost(a, ['revoked'])
    },
  },
  {
    id: 'G1-revoking-nobody',
    title: 'revoking a free key returns null, and does not affect the next holder',
    async run(w, [a, b]) {
      checkEqual(await w.store.revoke(w.key), null, 'revoking a key never seen')
      await grantAndExpire(w, a)
      checkEqual(await w.store.revoke(w.key), null, 'revoking an expired lease')
      checkEqual(await w.store.revoke(w.key, { force: true }), null, 'revoking an expired lease by force')

      // In a quorum, a revocation that reaches a node late would revoke the next lease there.
      if (mayLag(w.store)) await w.passMs(lagMs(w.store, w.ttlMs))
      await w.granted(b)
      checkEqual((await w.renew(b)).is, 'renewed', 'the renewal of the next holder')
      await w.freed(b)
      checkEqual(await w.store.revoke(w.key), null, 'revoking a released lease')
    },
  },
]
