// Each SQL store has a dump of a database at schema version 1, in golden/version-1.sql. These checks show that later
// versions can still use its leases and idempotency records. The expected values below come from that dump.
import { expect } from 'vitest'
import type { BeginRequest, Records } from '../../../../src/idempotency/contract.js'
import type { Grant, LeaseStore } from '../../../../src/protocol/contract.js'

const HOUR_MS = 3_600_000

/** The grant that the fence has admitted last. Its lease is still held. */
export async function readGoldenGrant(store: LeaseStore): Promise<Grant> {
  const { token = 0 } = (await store.inspect('held')) ?? {}
  return { key: 'held', token, claim: 'holder', holder: 'host:holder' }
}

export async function expectGoldenLeasesUsable(store: LeaseStore): Promise<void> {
  const acquire = (key: string, claim: string) =>
    store.acquire({ key, claim, holder: 'new', ttlMs: HOUR_MS }, { timeoutMs: 20_000 })
  const renew = (key: string) => store.renew([{ key, claim: 'holder', ttlMs: HOUR_MS }])
  const grant = await readGoldenGrant(store)

  expect(await store.inspect('held')).toMatchObject({
    state: 'held',
    claim: 'holder',
    holder: 'host:holder',
    changes: 2,
    revoked: false,
    meta: { job: 'nightly', tries: [1, 2.5, null] },
    waiters: [{ holder: 'host:first' }, { holder: 'host:second' }],
  })

  const statesAndKeys = []
  for await (const { key, state } of store.list({ free: true })) statesAndKeys.push(`${state} ${key}`)
  expect(statesAndKeys).toEqual(['free free', 'held held', 'held revoked', `held É "{x}" 'it''s' \\ \u{1F600}`])

  // Ended claims stay ended, the holder keeps its lease, and a revocation still applies.
  for (const claim of ['withdrawn', 'earlier']) expect(await acquire('held', claim)).toMatchObject({ because: 'ended' })
  expect(await acquire('held', 'new')).toMatchObject({ because: 'held', token: grant.token })
  expect(await renew('held')).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])
  expect(await renew('revoked')).toEqual([{ is: 'lost', reason: 'revoked' }])

  // After a release, the key is reserved for the first waiter in the queue.
  expect(await store.release(grant)).toEqual({ is: 'released' })
  expect(await acquire('held', 'second')).toMatchObject({ because: 'reserved' })
  const next = await acquire('held', 'first')
  expect(next.is).toBe('granted')
  expect(next.token).toBeGreaterThan(grant.token)
  expect(await acquire('free', 'new')).toMatchObject({ is: 'granted' })
}

export async function expectGoldenRecordsUsable(records: Records): Promise<void> {
  const begin = (key: string, overrides: Partial<BeginRequest> = {}) => {
    const times = { ttlMs: HOUR_MS, retentionMs: HOUR_MS }
    return records.begin({
      key,
      claim: 'new',
      fingerprint: 'h1-a',
      holder: 'new',
      takeOver: false,
      ...times,
      ...overrides,
    })
  }
  const receipt = { is: 'returned', text: '{"receipt":"é 1"}' }
  const error = { is: 'threw', text: '{"name":"CardDeclined","message":"no money"}' }

  // Finished runs are replayed.
  expect(await begin('paid')).toMatchObject({ is: 'done', end: receipt, attempt: 1 })
  expect(await begin('paid', { fingerprint: 'h1-b' })).toMatchObject({ is: 'reused' })
  expect(await begin('declined')).toMatchObject({ is: 'done', end: error })

  // A run that began on version 1 can still finish.
  expect(await begin('running')).toMatchObject({ is: 'running', holder: 'web:1' })
  const run = { key: 'running', claim: 'one' }
  expect(await records.finish(run, { is: 'returned', text: '"late"' }, HOUR_MS)).toBe('recorded')
  expect(await begin('running')).toMatchObject({ is: 'done', end: { text: '"late"' } })
}
