// Conformance cases for safe retries. If the holder repeats its acquire, the store returns the same token and never
// shortens the lease. A client can therefore retry after a lost reply, and a duplicated request does no harm. A release
// is safe to repeat too.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual } from './check.js'

export const repeats: readonly CaseDefinition[] = [
  {
    id: 'G3-repeat-keeps-the-token',
    title: 'a repeated acquire is granted with the same token, and counts as one grant',
    async run(w, [a, b]) {
      const first = await w.granted(a)
      const repeat = await w.granted(a)
      checkEqual(repeat.token, first.token, 'the token of the repeat')
      checkEqual((await w.inspect())?.changes, 1, 'the number of grants')
      await w.refused(b, 'held')
    },
  },
  {
    id: 'G3-delivered-twice',
    title: 'two copies of one acquire that arrive together get one token',
    async run(w, [a]) {
      const [first, second] = await Promise.all([w.granted(a), w.granted(a)])
      checkEqual(second.token, first.token, 'the token of the second copy')
      await w.untouched(a, first)
    },
  },
  {
    id: 'G3-repeat-extends',
    title: 'a repeated acquire restarts its TTL',
    async run(w, [a, b]) {
      const first = await w.granted(a, { ttlMs: w.ttlMs })
      const repeat = await w.granted(a)
      check(repeat.ttlMs >= w.longMs, `the granted ttl should be at least ${w.longMs}, but is ${repeat.ttlMs}`)
      await w.expire(first)
      await w.refused(b, 'held')
      await w.untouched(a, first)
    },
  },
  {
    id: 'G3-repeat-is-no-sum',
    title: 'a repeated acquire does not add its ttl to what was left: a dead holder costs one ttl',
    async run(w, [a, b]) {
      for (let copy = 0; copy < 5; copy++) await w.granted(a, { ttlMs: w.ttlMs })
      const grant = await w.granted(a, { ttlMs: w.ttlMs })
      await w.expire(grant)
      await w.granted(b)
    },
  },
  {
    id: 'G3-repeat-never-shortens',
    title: 'a repeated acquire with a shorter ttl does not shorten the lease',
    async run(w, [a, b]) {
      const first = await w.granted(a)
      const shortRepeat = await w.granted(a, { ttlMs: w.ttlMs })
      checkEqual(shortRepeat.token, first.token, 'the token of the repeat')
      await w.expire({ ...shortRepeat, ttlMs: w.ttlMs })
      await w.refused(b, 'held')
      await w.untouched(a, first)
    },
  },
  {
    id: 'G3-repeat-of-a-loser-is-no-grant',
    title: 'a repeated acquire of a claim that was refused is refused again',
    aboutFault: false,
    async run(w, [a, b]) {
      await w.granted(a)
      await w.refused(b, 'held')
      await w.refused(b, 'held')
    },
  },
  {
    id: 'G3-release-repeated-among-ended-claims',
    title: 'a repeated release returns released, also if other claims of the key were revoked or withdrawn',
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.store.revoke(w.key, { force: true })
      await w.granted(b)
      await w.freed(b)
      await w.withdraw(c)
      await w.freed(b)
    },
  },
]
