// The etcd, NATS and Kubernetes stores must keep working with leases in the first storage format. Each has a sample of
// them in golden/version-1.json, which commit 8c1611f wrote.
import { readFileSync } from 'node:fs'
import { expect } from 'vitest'
import type { LeaseRecord, LeaseStore } from '../../../../src/protocol/contract.js'

interface ExpectedLease extends Pick<LeaseRecord, 'key' | 'state' | 'claim' | 'token' | 'revoked'> {
  readonly waiters: readonly string[]
  /** Released and withdrawn claims, which must stay refused. */
  readonly ended: readonly string[]
}

export const readGoldenSample = <Entry>(store: string): { stored: Entry[]; expected: ExpectedLease[] } =>
  JSON.parse(readFileSync(new URL(`../../${store}/golden/version-1.json`, import.meta.url), 'utf8'))

/** Each lease must appear in `list` and `inspect`, exclude other claims, renew, and pass on with a higher token. */
export async function expectGoldenLeasesUsable(store: LeaseStore, expected: readonly ExpectedLease[]): Promise<void> {
  const listedKeys: string[] = []
  for await (const { key } of store.list({ free: true })) listedKeys.push(key)
  expect(listedKeys.sort()).toEqual(expected.map(({ key }) => key).sort())

  for (const { waiters, ended, ...record } of expected) {
    const makeRequest = (claim: string) => ({ key: record.key, claim, holder: 'new', ttlMs: 600_000 })
    expect(await store.inspect(record.key)).toMatchObject({ ...record, waiters: waiters.map((holder) => ({ holder })) })
    for (const claim of ended) expect(await store.acquire(makeRequest(claim))).toMatchObject({ because: 'ended' })

    if (record.state === 'held') {
      expect(await store.acquire(makeRequest('other'))).toMatchObject({ is: 'held' })
      expect(await store.renew([makeRequest(record.claim)])).toMatchObject([
        { is: record.revoked ? 'lost' : 'renewed' },
      ])
      await store.release({ ...makeRequest(record.claim), token: record.token })
    }

    // The first waiter, if there is one, gets the key next.
    const nextClaim = waiters[0]?.replace('holder of ', '') ?? 'other'
    const next = await store.acquire(makeRequest(nextClaim))
    expect(next.is).toBe('granted')
    expect(next.token).toBeGreaterThan(record.token)
  }
}
