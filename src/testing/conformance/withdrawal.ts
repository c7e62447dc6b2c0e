// Conformance cases for `withdraw`, with which a caller cancels an acquire that it has given up on. The store then
// refuses that acquire, even if it arrives after the withdrawal. Otherwise it would lock the key for a caller that has
// left.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual } from './check.js'
import { grantAndExpire } from './steps.js'

export const withdrawal: readonly CaseDefinition[] = [
  {
    id: 'G6-withdrawn-before-it-arrives',
    title: 'a claim withdrawn before its acquire arrives is refused (ended), and the key stays free',
    async run(w, [a, b]) {
      await w.withdraw(a)
      await w.refused(a, 'ended')
      await w.granted(b)
    },
  },
  {
    id: 'G6-withdrawn-holder-frees',
    title: 'withdrawing the holder frees the key immediately, and a late copy of its acquire is refused',
    async run(w, [a, b]) {
      await w.granted(a)
      await w.withdraw(a)
      await w.refused(a, 'ended')
      await w.lost(a, ['released'])
      await w.granted(b)
      await w.refused(a, 'ended')
    },
  },
  {
    id: 'G6-withdrawal-leaves-others-alone',
    title: 'withdrawing an old claim, or one never seen, leaves the holder alone',
    async run(w, [a, b, c]) {
      await grantAndExpire(w, a)
      const grant = await w.granted(b)
      await w.withdraw(a)
      await w.withdraw(c)
      await w.untouched(b, grant)
      checkEqual((await w.renew(b)).is, 'renewed', 'the renewal of the holder')
    },
  },
  {
    id: 'G6-withdrawn-while-another-holds',
    title: 'a claim withdrawn while another holds is refused after that one has gone',
    async run(w, [a, b]) {
      await w.granted(b)
      await w.withdraw(a)
      await w.refused(a, 'ended')
      await w.freed(b)
      await w.refused(a, 'ended')
    },
  },
  {
    id: 'G6-memory-outlives-other-holders',
    title: 'a withdrawn claim is refused after other holders have come and gone',
    async run(w, [a, b, c, d]) {
      await w.granted(a)
      await w.withdraw(a)
      await w.granted(b)
      await w.freed(b)
      await w.granted(c)
      await w.withdraw(c)
      await w.granted(d)
      await w.freed(d)
      await w.refused(a, 'ended')
      await w.refused(c, 'ended')
    },
  },
  {
    id: 'G6-many-are-remembered',
    title: 'many withdrawn claims are remembered at the same time',
    async run(w, [a]) {
      const claims = Array.from({ length: 20 }, (_, i) => `gone ${i}`)
      for (const claim of claims) await w.withdraw(claim)
      for (const claim of claims) await w.refused(claim, 'ended')
      await w.granted(a)
      for (const claim of claims) await w.refused(claim, 'ended')
    },
  },
  {
    id: 'G6-withdrawn-twice',
    title: 'withdrawing twice, and at the same moment as the acquire, leaves the key free for others',
    async run(w, [a, b, c]) {
      await Promise.all([w.acquire(a), w.withdraw(a), w.withdraw(a), w.acquire(a)])
      await w.withdraw(a)
      await w.refused(a, 'ended')
      const grant = await w.granted(b)
      await w.withdraw(a)
      await w.untouched(b, grant)
      await w.refused(c, 'held')
    },
  },
  {
    id: 'G6-released-claim-does-not-return',
    title: 'a copy of the acquire that arrives after the release is refused (ended)',
    async run(w, [a, b]) {
      await w.granted(a)
      await w.freed(a)
      await w.refused(a, 'ended')
      await w.granted(b)
      await w.refused(a, 'ended')
    },
  },
  {
    id: 'G6-withdrawn-claim-does-not-renew',
    title: 'a renewal that arrives after the withdrawal is lost, and takes nothing back',
    async run(w, [a, b]) {
      await w.granted(a)
      await w.withdraw(a)
      await w.lost(a, ['released'])
      const record = await w.inspect()
      check(record === null || record.state === 'free', 'the key should be free after the withdrawal')
      await w.granted(b)
    },
  },
  {
    id: 'G6-memory-survives-pruning',
    title: 'pruning keeps a claim that was just withdrawn',
    needs: ['prune'],
    async run(w, [a]) {
      await w.granted(a)
      await w.withdraw(a)
      await w.prune()
      await w.refused(a, 'ended')
    },
  },
  {
    id: 'G6-memory-lasts',
    title: 'a withdrawn claim is remembered for two TTLs, and for at least a minute',
    async run(w, [a, b]) {
      const ttlMs = 4 * w.ttlMs
      await w.granted(a, { ttlMs })
      await w.withdraw(a)
      await w.passMs(1.75 * ttlMs)
      await w.granted(b)
      await w.freed(b)
      await w.refused(a, 'ended')
    },
  },
  {
    id: 'G6-memory-is-shared',
    title: 'a claim withdrawn through one handle is refused through another',
    needs: ['open'],
    async run(w, [a, b]) {
      const otherStore = await w.open()
      await w.withdraw(a, { on: otherStore })
      await w.refused(a, 'ended')
      await w.granted(b, {}, otherStore)
      await w.refused(a, 'ended', {}, otherStore)
    },
  },
]
