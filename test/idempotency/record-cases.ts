// What every store of records must do, as data: run on each store against real servers, and on naive ones, where they
// must fail.
import { expect } from 'vitest'
import type { BeginRequest, Begun, End, Records } from '../../src/idempotency/contract.js'

/** A store under test: two handles on the same data. */
export interface RecordsTarget {
  readonly records: Records
  /** Another handle, as another process has. */
  readonly other: Records
  /** The shortest ttl of the cases. On a real server, it must be longer than a test can take. */
  readonly unitMs: number
  /** Whether the server forgets by itself, so that there is nothing to prune. */
  readonly prunesItself?: boolean
  /** Advances a virtual clock, or moves the instants that a real server has stored back. It never sleeps. */
  passMs(ms: number): Promise<void>
  close(): Promise<void>
}

export interface RecordCase {
  readonly id: string
  readonly title: string
  run(target: RecordsTarget): Promise<void>
}

const LONG_MS = 3_600_000
const KEPT_MS = 2 * LONG_MS

let claims = 0
export const makeBeginRequest = (more: Partial<BeginRequest> = {}): BeginRequest => ({
  key: 'tenant-1:pay:1',
  fingerprint: 'h1-a',
  claim: `claim-${++claims}`,
  holder: 'web-1',
  ttlMs: LONG_MS,
  retentionMs: KEPT_MS,
  takeOver: false,
  ...more,
})

const DONE: End = { is: 'returned', text: '{"id":"é\\u0000 \\"1\\""}' }

export async function beginOrThrow(records: Records, request: BeginRequest): Promise<Begun & { is: 'run' }> {
  const begun = await records.begin(request)
  if (begun.is !== 'run') throw new Error(`was to run, and is ${JSON.stringify(begun)}`)
  return begun
}

export const recordCases: readonly RecordCase[] = [
  {
    id: 'new-key-runs',
    title: 'an unused key runs, as the first attempt, with a token above 0',
    async run({ records }) {
      const begun = await beginOrThrow(records, makeBeginRequest())
      expect(begun).toMatchObject({ attempt: 1, afterUnknown: false })
      expect(Number.isSafeInteger(begun.token) && begun.token > 0).toBe(true)
    },
  },
  {
    id: 'one-of-many-runs',
    title: 'of many that ask at once through two handles exactly one runs',
    async run({ records, other }) {
      for (let round = 0; round < 10; round++) {
        const key = `race-${round}`
        const asked = Array.from({ length: 20 }, (_, i) => (i % 2 ? records : other).begin(makeBeginRequest({ key })))
        const answers = (await Promise.all(asked)).map(({ is }) => is)
        expect(answers.filter((is) => is === 'run')).toHaveLength(1)
        expect(answers.filter((is) => is === 'running')).toHaveLength(19)
      }
    },
  },
  {
    id: 'running-is-reported',
    title: 'a repeat learns the holder and its remaining time',
    async run({ records, other }) {
      const { token } = await beginOrThrow(records, makeBeginRequest({ holder: 'web-ä' }))
      const begun = await other.begin(makeBeginRequest({ holder: 'web-2' }))
      expect(begun).toMatchObject({ is: 'running', holder: 'web-ä', token })
      const { remainingMs } = begun as { remainingMs: number }
      expect(remainingMs).toBeGreaterThan(LONG_MS / 2)
      expect(remainingMs).toBeLessThanOrEqual(LONG_MS + 1)
    },
  },
  {
    id: 'begin-is-repeatable',
    title: 'a begin repeated by the claim that runs gets the same answer, and never shortens its ttl',
    async run({ records, other, passMs, unitMs }) {
      const request = makeBeginRequest()
      const first = await beginOrThrow(records, request)
      expect(await other.begin(request)).toEqual(first)
      expect(await other.begin({ ...request, ttlMs: 1, retentionMs: 1 })).toEqual(first)
      await passMs(unitMs)
      expect(await other.begin(makeBeginRequest())).toMatchObject({ is: 'running' })
    },
  },
  {
    id: 'done-is-replayed',
    title: 'a recorded result is replayed to every repeat, exactly as it was written',
    async run({ records, other }) {
      const request = makeBeginRequest()
      const { token } = await beginOrThrow(records, request)
      expect(await records.finish(request, DONE, KEPT_MS)).toBe('recorded')
      expect(await other.begin(makeBeginRequest())).toEqual({ is: 'done', end: DONE, token, attempt: 1 })
      expect(await other.begin(request)).toEqual({ is: 'done', end: DONE, token, attempt: 1 })
    },
  },
  {
    id: 'failure-is-replayed',
    title: 'a recorded failure is replayed as a failure',
    async run({ records }) {
      const request = makeBeginRequest()
      await beginOrThrow(records, request)
      await records.finish(request, { is: 'threw', text: 'no' }, KEPT_MS)
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'done', end: { is: 'threw', text: 'no' } })
    },
  },
  {
    id: 'empty-and-large-results',
    title: 'an empty text and one of 300 kB come back as they were',
    async run({ records }) {
      for (const [i, text] of ['', 'ü'.repeat(150_000)].entries()) {
        const request = makeBeginRequest({ key: `size-${i}` })
        await beginOrThrow(records, request)
        await records.finish(request, { is: 'returned', text }, KEPT_MS)
        const again = await records.begin(makeBeginRequest({ key: `size-${i}` }))
        expect(again.is === 'done' && again.end.text === text).toBe(true)
      }
    },
  },
  {
    id: 'finish-is-repeatable',
    title: 'a record repeated after a lost reply is recorded, and changes nothing',
    async run({ records, other }) {
      const request = makeBeginRequest()
      await beginOrThrow(records, request)
      await records.finish(request, DONE, KEPT_MS)
      expect(await other.finish(request, DONE, KEPT_MS)).toBe('recorded')
      expect(await other.finish(request, { is: 'forgotten' }, KEPT_MS)).toBe('lost')
      expect(await other.begin(makeBeginRequest())).toMatchObject({ is: 'done', end: DONE })
    },
  },
  {
    id: 'other-payload-is-refused',
    title: 'the key with another fingerprint is refused, while it runs, when it is unknown and when it is done',
    async run({ records, passMs, unitMs }) {
      const other = () => makeBeginRequest({ fingerprint: 'h1-b' })
      const request = makeBeginRequest({ ttlMs: unitMs })
      await beginOrThrow(records, request)
      expect(await records.begin(other())).toEqual({ is: 'reused', state: 'running' })
      await passMs(2 * unitMs)
      expect(await records.begin(other())).toEqual({ is: 'reused', state: 'unknown' })
      expect(await records.begin({ ...other(), takeOver: true })).toEqual({ is: 'reused', state: 'unknown' })
      await records.finish(request, DONE, KEPT_MS)
      expect(await records.begin(other())).toEqual({ is: 'reused', state: 'done' })
    },
  },
  {
    id: 'keys-are-exact',
    title: 'keys that differ in case, in blanks at the end or in Unicode composition are different keys (G11)',
    async run({ records }) {
      const keys = [
        'k',
        'K',
        'k ',
        ' k',
        'é',
        'e\u0301',
        'ß',
        'ss',
        '%',
        '_',
        'k\u00a0',
        '{k}',
        "k'",
        'k\\',
        '💶',
        'x'.repeat(512),
      ]
      for (const key of keys) await beginOrThrow(records, makeBeginRequest({ key }))
    },
  },
  {
    id: 'fingerprints-are-exact',
    title: 'fingerprints that differ in case or in blanks at the end are different',
    async run({ records }) {
      await beginOrThrow(records, makeBeginRequest({ fingerprint: 'h1-a' }))
      for (const fingerprint of ['h1-A', 'h1-a ', 'h1-á']) {
        expect(await records.begin(makeBeginRequest({ fingerprint }))).toMatchObject({ is: 'reused' })
      }
    },
  },
  {
    id: 'crash-is-unknown',
    title: 'a run whose ttl is over without a record is unknown, and stays so',
    async run({ records, other, passMs, unitMs }) {
      const { token } = await beginOrThrow(records, makeBeginRequest({ ttlMs: unitMs, holder: 'web-9' }))
      await passMs(3 * unitMs)
      for (let i = 0; i < 2; i++) {
        const begun = await other.begin(makeBeginRequest())
        expect(begun).toMatchObject({ is: 'unknown', holder: 'web-9', token, attempt: 1 })
        expect((begun as { forMs: number }).forMs).toBeGreaterThan(0)
      }
    },
  },
  {
    id: 'takeover-after-unknown',
    title: 'a claim with takeOver runs after the crash, with a bigger token, and knows of it',
    async run({ records, other, passMs, unitMs }) {
      const { token } = await beginOrThrow(records, makeBeginRequest({ ttlMs: unitMs }))
      await passMs(2 * unitMs)
      const next = await beginOrThrow(other, makeBeginRequest({ takeOver: true }))
      expect(next).toMatchObject({ attempt: 2, afterUnknown: true })
      expect(next.token).toBeGreaterThan(token)
      expect(await records.begin(makeBeginRequest({ takeOver: true }))).toMatchObject({ is: 'running' })
    },
  },
  {
    id: 'one-takeover',
    title: 'of many that take over at once exactly one runs',
    async run({ records, other, passMs, unitMs }) {
      await beginOrThrow(records, makeBeginRequest({ ttlMs: unitMs }))
      await passMs(2 * unitMs)
      const asked = Array.from({ length: 10 }, (_, i) =>
        (i % 2 ? records : other).begin(makeBeginRequest({ takeOver: true })),
      )
      expect((await Promise.all(asked)).filter(({ is }) => is === 'run')).toHaveLength(1)
    },
  },
  {
    id: 'stale-runner-cannot-record',
    title: 'a runner that was taken over cannot record, before or after the next run does',
    async run({ records, other, passMs, unitMs }) {
      const stale = makeBeginRequest({ ttlMs: unitMs })
      await beginOrThrow(records, stale)
      await passMs(2 * unitMs)
      const next = makeBeginRequest({ takeOver: true })
      await beginOrThrow(other, next)
      const ends: End[] = [{ is: 'returned', text: 'stale' }, { is: 'forgotten' }, { is: 'unknown' }]
      for (const end of ends) expect(await records.finish(stale, end, KEPT_MS)).toBe('lost')
      expect(await records.extend(stale, LONG_MS, KEPT_MS)).toBe('lost')
      await records.withdraw(stale)
      await other.finish(next, DONE, KEPT_MS)
      for (const end of ends) expect(await records.finish(stale, end, KEPT_MS)).toBe('lost')
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'done', end: DONE })
    },
  },
  {
    id: 'late-but-true-is-recorded',
    title: 'a result that comes after the ttl, before a takeover, is recorded',
    async run({ records, passMs, unitMs }) {
      const request = makeBeginRequest({ ttlMs: unitMs })
      await beginOrThrow(records, request)
      await passMs(2 * unitMs)
      expect(await records.finish(request, DONE, KEPT_MS)).toBe('recorded')
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'done' })
    },
  },
  {
    id: 'renewed-is-running',
    title: 'a run that is renewed is not unknown',
    async run({ records, other, passMs, unitMs }) {
      const request = makeBeginRequest({ ttlMs: 4 * unitMs })
      await beginOrThrow(records, request)
      expect(await records.extend(request, LONG_MS, KEPT_MS)).toBe('extended')
      await passMs(5 * unitMs)
      expect(await other.begin(makeBeginRequest())).toMatchObject({ is: 'running' })
    },
  },
  {
    id: 'renewal-never-shortens',
    title: 'a renewal for less leaves the later end of the ttl',
    async run({ records, passMs, unitMs }) {
      const request = makeBeginRequest()
      await beginOrThrow(records, request)
      expect(await records.extend(request, 1, KEPT_MS)).toBe('extended')
      await passMs(unitMs)
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'running' })
    },
  },
  {
    id: 'expiry-is-final',
    title: 'a run whose ttl is over cannot be renewed any more',
    async run({ records, passMs, unitMs }) {
      const request = makeBeginRequest({ ttlMs: unitMs })
      await beginOrThrow(records, request)
      await passMs(2 * unitMs)
      expect(await records.extend(request, LONG_MS, KEPT_MS)).toBe('lost')
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'unknown' })
    },
  },
  {
    id: 'forgotten-runs-again',
    title: 'a failure that is forgotten frees the key, for another payload too, with a bigger token',
    async run({ records, other }) {
      const request = makeBeginRequest()
      const { token } = await beginOrThrow(records, request)
      expect(await records.finish(request, { is: 'forgotten' }, KEPT_MS)).toBe('recorded')
      expect(await records.finish(request, { is: 'forgotten' }, KEPT_MS)).toBe('recorded')
      const next = await beginOrThrow(other, makeBeginRequest({ fingerprint: 'h1-corrected' }))
      expect(next).toMatchObject({ attempt: 2, afterUnknown: false })
      expect(next.token).toBeGreaterThan(token)
      expect(await records.finish(request, DONE, KEPT_MS)).toBe('lost')
    },
  },
  {
    id: 'ended-claim-is-refused',
    title: 'a begin that arrives after its run was forgotten is refused',
    async run({ records }) {
      const request = makeBeginRequest()
      await beginOrThrow(records, request)
      await records.finish(request, { is: 'forgotten' }, KEPT_MS)
      expect(await records.begin(request)).toEqual({ is: 'ended' })
    },
  },
  {
    id: 'given-up-is-unknown',
    title: 'a run that says that it does not know is unknown at once',
    async run({ records, other }) {
      const request = makeBeginRequest()
      await beginOrThrow(records, request)
      expect(await records.finish(request, { is: 'unknown' }, KEPT_MS)).toBe('recorded')
      expect(await other.begin(makeBeginRequest())).toMatchObject({ is: 'unknown', attempt: 1 })
    },
  },
  {
    id: 'forgetting-after-unknown',
    title: 'a second run that forgets leaves the first one unknown',
    async run({ records, passMs, unitMs }) {
      await beginOrThrow(records, makeBeginRequest({ ttlMs: unitMs }))
      await passMs(2 * unitMs)
      const second = makeBeginRequest({ takeOver: true })
      await beginOrThrow(records, second)
      await records.finish(second, { is: 'forgotten' }, KEPT_MS)
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'unknown', attempt: 2 })
      const third = makeBeginRequest({ takeOver: true })
      await beginOrThrow(records, third)
      await records.withdraw(third)
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'unknown', attempt: 3 })
    },
  },
  {
    id: 'withdrawn-frees',
    title: 'a claim that is withdrawn frees the key and is refused if it arrives again (G6)',
    async run({ records, other }) {
      const request = makeBeginRequest()
      await beginOrThrow(records, request)
      await other.withdraw(request)
      expect(await records.begin(request)).toEqual({ is: 'ended' })
      await beginOrThrow(records, makeBeginRequest())
    },
  },
  {
    id: 'withdrawn-before-it-came',
    title: 'a begin that arrives after its withdrawal is refused, also for an unused key (G6)',
    async run({ records, other }) {
      const request = makeBeginRequest()
      await other.withdraw(request)
      expect(await records.begin(request)).toEqual({ is: 'ended' })
      expect(await records.inspect(request.key)).toBe(null)
      expect(await beginOrThrow(records, makeBeginRequest())).toMatchObject({ attempt: 1 })
    },
  },
  {
    id: 'withdrawal-spares-others',
    title: 'the withdrawal of a claim that was refused leaves the run of another and a result alone',
    async run({ records }) {
      const request = makeBeginRequest()
      await beginOrThrow(records, request)
      await records.withdraw(makeBeginRequest())
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'running' })
      await records.finish(request, DONE, KEPT_MS)
      await records.withdraw(request)
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'done' })
    },
  },
  {
    id: 'kept-for-its-retention',
    title: 'a result is kept for its retention, and the key is new after it, with a bigger token',
    async run({ records, passMs, unitMs }) {
      const request = makeBeginRequest({ retentionMs: 4 * unitMs })
      const { token } = await beginOrThrow(records, request)
      await records.finish(request, DONE, 4 * unitMs)
      expect(await records.begin(makeBeginRequest({ fingerprint: 'h1-a' }))).toMatchObject({ is: 'done' })
      await passMs(5 * unitMs)
      const next = await beginOrThrow(records, makeBeginRequest({ fingerprint: 'h1-later' }))
      expect(next).toMatchObject({ attempt: 1, afterUnknown: false })
      expect(next.token).toBeGreaterThan(token)
    },
  },
  {
    id: 'unknown-is-kept',
    title: 'an unknown outcome is kept for the retention, counted from the end of its ttl',
    async run({ records, passMs, unitMs }) {
      await beginOrThrow(records, makeBeginRequest({ ttlMs: unitMs, retentionMs: 5 * unitMs }))
      await passMs(2 * unitMs)
      expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'unknown' })
      await passMs(5 * unitMs)
      await beginOrThrow(records, makeBeginRequest())
    },
  },
  {
    id: 'inspect',
    title: 'inspect shows state, holder, attempt and end, and changes nothing',
    async run({ records, passMs, unitMs }) {
      const { key } = makeBeginRequest()
      expect(await records.inspect(key)).toBe(null)
      const request = makeBeginRequest({ ttlMs: unitMs })
      const { token } = await beginOrThrow(records, request)
      await passMs(2 * unitMs)
      expect(await records.inspect(key)).toMatchObject({ key, state: 'unknown', token, attempt: 1, end: null })
      const next = makeBeginRequest({ takeOver: true, holder: 'web-2' })
      await beginOrThrow(records, next)
      const running = await records.inspect(key)
      expect(running).toMatchObject({ state: 'running', holder: 'web-2', attempt: 2, fingerprint: 'h1-a' })
      expect(running?.remainingMs).toBeLessThanOrEqual(LONG_MS)
      await records.finish(next, DONE, KEPT_MS)
      const done = await records.inspect(key)
      expect(done).toMatchObject({ state: 'done', end: DONE })
      expect(done?.remainingMs).toBeGreaterThan(KEPT_MS / 2)
      const freed = makeBeginRequest({ key: 'freed' })
      await beginOrThrow(records, freed)
      await records.finish(freed, { is: 'forgotten' }, KEPT_MS)
      expect(await records.inspect('freed')).toMatchObject({ state: 'free', attempt: 1, end: null })
    },
  },
  {
    id: 'prune',
    title: 'pruning forgets what is past its retention, and nothing else',
    async run({ records, other, passMs, unitMs, prunesItself }) {
      for (const [key, retentionMs] of [
        ['kept', KEPT_MS],
        ['gone-1', unitMs],
        ['gone-2', unitMs],
      ] as const) {
        const request = makeBeginRequest({ key, retentionMs })
        await beginOrThrow(other, request)
        await other.finish(request, DONE, retentionMs)
      }
      // The first write starts a pass in the background, which must not delete the records that are counted below.
      if (other !== records) await other.close()
      await passMs(2 * unitMs)
      expect(await records.prune()).toBe(prunesItself ? 0 : 2)
      expect(await records.begin(makeBeginRequest({ key: 'kept' }))).toMatchObject({ is: 'done' })
      expect(await records.inspect('gone-1')).toBe(null)
      expect(await records.prune()).toBe(0)
    },
  },
  {
    id: 'ten-year-retention',
    title: 'the longest retention neither overflows nor fails',
    async run({ records }) {
      const longest = 10 * 366 * 86_400_000
      const request = makeBeginRequest({ ttlMs: longest, retentionMs: longest })
      await beginOrThrow(records, request)
      expect(await records.extend(request, longest, longest)).toBe('extended')
      expect(await records.finish(request, DONE, longest)).toBe('recorded')
      expect((await records.inspect(request.key))?.remainingMs).toBeGreaterThan(longest / 2)
    },
  },
  {
    id: 'tokens-rise-through-pruning',
    title: 'the token of a key rises also when its record was pruned',
    async run({ records, passMs }) {
      let last = 0
      for (let i = 0; i < 5; i++) {
        const request = makeBeginRequest({ retentionMs: 1 })
        const { token } = await beginOrThrow(records, request)
        expect(token).toBeGreaterThan(last)
        last = token
        await records.finish(request, DONE, 1)
        await passMs(10)
        if (i % 2 === 0) await records.prune()
      }
    },
  },
]
