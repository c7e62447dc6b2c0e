// Checks a store against a sample of the data that commit 8c1611f wrote, for etcd, NATS and Kubernetes.
import { readFileSync } from 'node:fs'
import { expect } from 'vitest'
import type { LeaseRecord, LeaseStore } from '../../../../src/protocol/contract.js'

interface Expected extends Pick<LeaseRecord, 'key' | 'state' | 'claim' | 'token' | 'revoked'> {
  readonly waiters: readonly string[]
  /** Released and withdrawn claims, which must stay refused. */
  readonly ended: readonly string[]
}

export const readGoldenSample = <Entry>(store: string): { stored: Entry[]; expected: Expected[] } =>
  JSON.parse(readFileSync(new URL(`../../${store}/golden/version-1.json`, import.meta.url), 'utf8'))

/** Each lease must be listed and shown, exclude other claims, be renewable, and pass on with a bigger token. */
export async function expectGoldenLeasesUsable(store: LeaseStore, expected: readonly Expected[]): Promise<void> {
  const listed: string[] = []
  for await (const { key } of store.list({ free: true })) listed.push(key)
  expect(listed.sort()).toEqual(expected.map(({ key }) => key).sort())
  for (const { waiters, ended, ...record } of expected) {
    const request = (claim: string) => ({ key: record.key, claim, holder: 'new', ttlMs: 600_000 })
    expect(await store.inspect(record.key)).toMatchObject({ ...record, waiters: waiters.map((holder) => ({ holder })) })
    for (const claim of ended) expect(await store.acquire(request(claim))).toMatchObject({ because: 'ended' })
    if (record.state === 'held') {
      expect(await store.acquire(request('other'))).toMatchObject({ is: 'held' })
      expect(await store.renew([request(record.claim)])).toMatchObject([{ is: record.revoked ? 'lost' : 'renewed' }])
      await store.release({ ...request(record.claim), token: record.token })
    }
    const next = await store.acquire(request(waiters[0]?.replace('holder of ', '') ?? 'other'))
    expect(next.is).toBe('granted')
    expect(next.token).toBeGreaterThan(record.token)
  }
}
