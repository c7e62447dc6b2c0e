// Conformance cases for how a store reports failures. If a key is held, the store returns a refusal and does not throw.
// If a call fails, the store throws a `StoreError`, whose `outcome` says whether the call may have been applied.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import { StoreError } from '../../core/errors.js'
import type { CaseDefinition } from './case.js'
import { check, checkEqual, checkRejects } from './check.js'

export const failures: readonly CaseDefinition[] = [
  {
    id: 'G13-closed-store-says-so',
    title: 'every operation of a closed store rejects with a StoreError, outcome none',
    async run(w, [a, b]) {
      await w.granted(a)
      await w.store.close()
      await checkRejects(w.acquire(b), 'none', 'acquire')
      await checkRejects(w.renew(a), 'none', 'renew')
      await checkRejects(w.release(a), 'none', 'release')
      await checkRejects(w.withdraw(a), 'none', 'withdraw')
      await checkRejects(w.inspect(), 'none', 'inspect')
      await checkRejects(w.listed(), 'none', 'list')
      await checkRejects(w.store.revoke(w.key), 'none', 'revoke')
    },
  },
  {
    id: 'G13-closed-twice',
    title: 'closing twice is harmless',
    async run(w, [a]) {
      await w.granted(a)
      await w.store.close()
      await w.store.close()
    },
  },
  {
    id: 'G13-closing-ends-watches',
    title: 'closing a store ends its watches, and prevents new ones',
    needs: ['watch'],
    async run(w, [a, b]) {
      await w.granted(a)
      const watching = w.watch(b)
      await w.passMs(w.ttlMs / 2)
      await w.store.close()
      await w.until(() => watching.ended, 'the end of the watch')

      const lateWatch = w.watch(b)
      await w.until(() => lateWatch.ended, 'the end of a watch that begins after that')
    },
  },
  {
    id: 'G13-aborted-call-says-what-it-knows',
    title: 'a call with an aborted signal either works, or rejects with a StoreError whose outcome is correct',
    async run(w, [a, b]) {
      const request = { key: w.key, claim: a, holder: w.holder(a), ttlMs: w.longMs }
      try {
        await w.store.acquire(request, { signal: AbortSignal.abort(new Error('given up')) })
        return
      } catch (error) {
        check(error instanceof StoreError, 'an aborted acquire should reject with a StoreError')
        if (error.outcome === 'unknown') return
      }

      checkEqual(
        (await w.inspect())?.state ?? 'free',
        'free',
        'the state of the key after an acquire that was not applied',
      )
      await w.granted(b)
    },
  },
  {
    id: 'G13-calls-are-independent',
    title: 'an abandoned call leaves the store usable',
    aboutFault: false,
    async run(w, [a, b]) {
      const controller = new AbortController()
      const request = { key: w.key, claim: a, holder: w.holder(a), ttlMs: w.longMs }
      const call = w.store.acquire(request, { signal: controller.signal, timeoutMs: w.longMs }).catch(() => undefined)
      controller.abort()
      await call

      await w.granted(b, { key: `${w.key}other` })
      await w.freed(b, { key: `${w.key}other` })
    },
  },
]
