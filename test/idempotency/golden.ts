// Idempotency records as version 1 wrote them, which all later versions must be able to read. Each store's test inserts
// them in its own format. Timestamps are in µs, and so far from today that the current date does not matter.
import { expect } from 'vitest'
import type { Records } from '../../src/idempotency/contract.js'
import { makeBeginRequest } from './record-cases.js'

/** The start of 2023 and of 2100. */
const PAST_US = 1_672_531_200_000_000
const FUTURE_US = 4_102_444_800_000_000

export interface GoldenRecord {
  readonly key: string
  /** 0 free, 1 running, 2 returned, 3 threw. */
  readonly state: number
  readonly fingerprint: string
  readonly claim: string
  readonly holder: string
  readonly token: number
  readonly attempt: number
  readonly afterUnknown: boolean
  /** When the run expires. */
  readonly expiresUs: number
  /** When the record's retention ends. */
  readonly keepUs: number
  readonly text: string | null
}

const makeGoldenRecord = (key: string, state: number, overrides: Partial<GoldenRecord> = {}): GoldenRecord => ({
  key,
  state,
  fingerprint: 'h1-a',
  claim: `claim of ${key}`,
  holder: 'web-1:ä',
  token: 1_796_100_130_366_929,
  attempt: 2,
  afterUnknown: false,
  expiresUs: 0,
  keepUs: FUTURE_US,
  text: null,
  ...overrides,
})

export const goldenRecords: readonly GoldenRecord[] = [
  makeGoldenRecord('returned', 2, { text: '{"id":"é"}' }),
  makeGoldenRecord('threw', 3, { text: 'no' }),
  makeGoldenRecord('running', 1, { expiresUs: FUTURE_US, keepUs: FUTURE_US + 1_000_000 }),
  makeGoldenRecord('unknown', 1, { expiresUs: PAST_US, afterUnknown: true }),
  makeGoldenRecord('free', 0, { fingerprint: '', holder: '' }),
  makeGoldenRecord('over', 2, { keepUs: PAST_US, text: '{}' }),
]

export async function expectReadsGoldenRecords(records: Records): Promise<void> {
  const [{ token, attempt }] = goldenRecords as [GoldenRecord]
  const begin = (key: string, overrides: object = {}) =>
    records.begin(makeBeginRequest({ key, fingerprint: 'h1-a', ...overrides }))

  // Each record gets the response that its state calls for.
  expect(await begin('returned')).toEqual({ is: 'done', end: { is: 'returned', text: '{"id":"é"}' }, token, attempt })
  expect(await begin('threw')).toEqual({ is: 'done', end: { is: 'threw', text: 'no' }, token, attempt })
  expect(await begin('returned', { fingerprint: 'h1-b' })).toEqual({ is: 'reused', state: 'done' })
  expect(await begin('running')).toMatchObject({ is: 'running', holder: 'web-1:ä', token })
  expect(await begin('unknown')).toMatchObject({ is: 'unknown', holder: 'web-1:ä', token, attempt })
  expect(await begin('free', { claim: 'claim of free' })).toEqual({ is: 'ended' })

  // A new run continues the attempts and tokens of the old record.
  for (const key of ['free', 'unknown']) {
    const nextRun = await begin(key, { takeOver: true })
    expect(nextRun).toMatchObject({ is: 'run', attempt: attempt + 1, afterUnknown: key === 'unknown' })
    expect((nextRun as { token: number }).token).toBeGreaterThan(token)
  }

  // A record past its retention counts as missing.
  expect(await begin('over')).toMatchObject({ is: 'run', attempt: 1, afterUnknown: false })

  // A run that version 1 started can still record its result.
  const run = { key: 'running', claim: 'claim of running' }
  expect(await records.finish(run, { is: 'returned', text: '1' }, 60_000)).toBe('recorded')
}
