// Conformance cases for fencing tokens: each new holder gets a higher token, whatever happened to the key in between.
// An acquire can also ask for a minimum token, with `tokenFloor`.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual, checkRejects } from './check.js'
import { mayLag } from './lag.js'
import { checkTokenAbove, passStoreTime } from './steps.js'
import type { ConformanceWorld } from './world.js'

const tokenRisesAfter = (
  event: string,
  title: string,
  endLease: (w: ConformanceWorld, a: string) => Promise<void>,
  needs: CaseDefinition['needs'] = [],
): CaseDefinition => ({
  id: `G2-token-rises-after-${event}`,
  title,
  needs,
  async run(w, [a, b, c]) {
    const first = await w.granted(a, { ttlMs: w.ttlMs })
    await endLease(w, a)
    const second = await w.granted(b)
    check(second.token > first.token, `after ${event} the token should be above ${first.token}, but is ${second.token}`)

    await w.freed(b)
    const third = await w.granted(c)
    check(third.token > second.token, `the token after that should be above ${second.token}, but is ${third.token}`)
  },
})

export const tokens: readonly CaseDefinition[] = [
  tokenRisesAfter('release', 'the token increases after a release', (w, a) => w.freed(a)),
  tokenRisesAfter('expiry', 'the token increases after an expiry', (w) => waitForExpiry(w)),
  tokenRisesAfter('revocation', 'the token increases after a revoked lease has expired', async (w) => {
    await w.store.revoke(w.key)
    await waitForExpiry(w)
  }),
  tokenRisesAfter('force', 'the token increases after a forced revocation', async (w) => {
    await w.store.revoke(w.key, { force: true })
  }),
  tokenRisesAfter('withdrawal', 'the token increases after the holder was withdrawn', (w, a) => w.withdraw(a)),
  tokenRisesAfter(
    'pruning',
    'the token increases after the free key was pruned',
    async (w, a) => {
      await w.freed(a)
      await w.prune()
    },
    ['prune'],
  ),
  {
    id: 'G2-token-rises-after-reopening',
    title: 'the token increases after the store was closed and opened again',
    needs: ['open'],
    async run(w, [a, b]) {
      const first = await w.granted(a)
      await w.freed(a)
      await w.store.close()
      const reopenedStore = await w.open()
      checkTokenAbove(await w.granted(b, {}, reopenedStore), first.token)
    },
  },
  {
    id: 'G2-token-rises-as-a-number',
    title: 'a hundred grants give a hundred increasing safe integers',
    async run(w) {
      let previousToken = 0
      for (let round = 1; round <= 101; round++) {
        const claim = `round ${round}`
        const { token } = await w.granted(claim)
        check(
          Number.isSafeInteger(token),
          `the token should be a safe integer, but is ${typeof token} ${String(token)}`,
        )
        check(token > previousToken, `the token should be above ${previousToken}, but is ${token}`)
        previousToken = token
        await w.freed(claim)
      }
    },
  },
  {
    id: 'G2-renewal-keeps-the-token',
    title: 'a renewal does not change the token',
    async run(w, [a]) {
      const grant = await w.granted(a)
      for (let round = 0; round < 3; round++) checkEqual((await w.renew(a)).is, 'renewed', 'the renewal')
      await w.untouched(a, grant)
      checkEqual((await w.inspect())?.changes, 1, 'the number of grants')
    },
  },
  {
    id: 'G2-refusal-burns-no-belief',
    title: 'a refused acquire leaves the token of the holder alone, and names it',
    async run(w, [a, b]) {
      const grant = await w.granted(a)
      for (let round = 0; round < 3; round++) {
        const refusal = await w.refused(b, 'held')
        // In a quorum, a lagging node may have granted a higher token than the majority.
        if (mayLag(w.store) && refusal.token > grant.token) continue
        checkEqual(refusal.token, grant.token, 'the highest token granted so far')
      }
      await w.untouched(a, grant)
    },
  },
  {
    id: 'G2-floor-is-reached',
    title: 'the token is at least tokenFloor, and later tokens increase from there',
    needs: ['tokenFloor'],
    async run(w, [a, b]) {
      const floor = (await pickHugeToken(w)) + 5
      const first = await w.granted(a, { tokenFloor: floor })
      check(first.token >= floor, `the token should be at least ${floor}, but is ${first.token}`)
      await w.freed(a)
      checkTokenAbove(await w.granted(b), first.token)
    },
  },
  {
    id: 'G2-floor-raises-the-holder',
    title: 'a repeated acquire raises the token of the holder to tokenFloor',
    needs: ['tokenFloor'],
    async run(w, [a]) {
      await w.granted(a)
      const floor = await pickHugeToken(w)
      const raised = await w.granted(a, { tokenFloor: floor })
      check(raised.token >= floor, `the token should be raised to ${floor}, but is ${raised.token}`)
      await w.untouched(a, raised)
    },
  },
  {
    id: 'G2-low-floor-changes-nothing',
    title: 'a tokenFloor below the last token has no effect',
    needs: ['tokenFloor'],
    async run(w, [a, b]) {
      const first = await w.granted(a, { tokenFloor: await pickHugeToken(w) })
      checkEqual(
        (await w.granted(a, { tokenFloor: 1 })).token,
        first.token,
        'the token after a repeat with a low floor',
      )
      await w.freed(a)
      checkTokenAbove(await w.granted(b, { tokenFloor: 1 }), first.token)
    },
  },
  {
    id: 'G2-token-is-never-rounded',
    title: 'the last safe integer is granted as a token, and the next acquire is rejected instead of rounded',
    needs: ['tokenFloor'],
    async run(w, [a, b]) {
      const last = await w.granted(a, { tokenFloor: Number.MAX_SAFE_INTEGER })
      checkEqual(last.token, Number.MAX_SAFE_INTEGER, 'the last token')
      await w.freed(a)
      await checkRejects(w.acquire(b), 'none', 'the acquire beyond the last token')
      checkEqual((await w.inspect())?.token, Number.MAX_SAFE_INTEGER, 'the highest token granted so far')
      checkEqual((await w.inspect())?.state, 'free', 'the state of the key')
    },
  },
]

const waitForExpiry = async (w: ConformanceWorld) => {
  // A store without a clock on the server starts to count the TTL when it first reads the record.
  await w.inspect()
  await passStoreTime(w, w.ttlMs)
}

/** Returns a token far higher than a store would derive from its clock or counter, but still well below 2^53. */
const pickHugeToken = async (w: ConformanceWorld) => ((await w.inspect())?.token ?? 0) + 2 ** 52
