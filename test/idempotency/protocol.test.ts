// The rules of records at the exact instants when a run or a record expires, which a real server's clock cannot hit.
import { expect, it } from 'vitest'
import { begin, extend, finish, toRecordView, withdraw } from '../../src/idempotency/protocol.js'

const TTL_MS = 100
const RETENTION_MS = 1_000
const KEPT_UNTIL_MS = TTL_MS + RETENTION_MS
const RESULT = { is: 'returned', text: 'paid' } as const

const request = {
  key: 'k',
  fingerprint: 'f',
  holder: 'test',
  ttlMs: TTL_MS,
  retentionMs: RETENTION_MS,
  takeOver: false,
}
const beginAt = (record: Parameters<typeof begin>[0], claim: string, nowMs: number) =>
  begin(record, { ...request, claim }, nowMs, (token) => token + 1)
/** The run of claim 'a', which starts at time 0. The last argument of each operation is the current time. */
const runningRecord = beginAt(undefined, 'a', 0).record

it('a run can be extended only before its TTL has elapsed', () => {
  expect(extend(runningRecord, 'a', TTL_MS, RETENTION_MS, TTL_MS - 1).answer).toBe('extended')
  expect(extend(runningRecord, 'a', TTL_MS, RETENTION_MS, TTL_MS).answer).toBe('lost')
})

it('as soon as a run expires, it is shown as unknown, with the time until its record expires', () => {
  expect(toRecordView('k', runningRecord, TTL_MS - 1)).toMatchObject({ state: 'running', remainingMs: 1 })
  expect(toRecordView('k', runningRecord, TTL_MS)).toMatchObject({ state: 'unknown', remainingMs: RETENTION_MS })
})

it('in the last millisecond of its retention, a record still blocks a new run and accepts the outcome', () => {
  expect(beginAt(runningRecord, 'b', KEPT_UNTIL_MS - 1).answer.is).toBe('unknown')
  expect(finish(runningRecord, 'a', RESULT, RETENTION_MS, KEPT_UNTIL_MS - 1).answer).toBe('recorded')
})

it.each([
  ['has just expired', runningRecord],
  ['was deleted', undefined],
])('if a record %s, its run is lost and every operation finds the key unused', (_, record) => {
  expect(toRecordView('k', record, KEPT_UNTIL_MS)).toBe(null)
  expect(extend(record, 'a', TTL_MS, RETENTION_MS, KEPT_UNTIL_MS).answer).toBe('lost')
  expect(finish(record, 'a', RESULT, RETENTION_MS, KEPT_UNTIL_MS).answer).toBe('lost')
  expect(beginAt(record, 'b', KEPT_UNTIL_MS).answer).toMatchObject({ is: 'run', attempt: 1 })

  // As on an unused key, a withdrawal leaves a tombstone that rejects the claim's delayed `begin`.
  expect(beginAt(withdraw(record, 'b', KEPT_UNTIL_MS), 'b', KEPT_UNTIL_MS).answer).toEqual({ is: 'ended' })
})
