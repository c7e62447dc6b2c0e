// Requests and grants for tests that call a lease store directly.
import type { LeaseStore } from '../../../src/protocol/contract.js'

export const HOUR_MS = 3_600_000

export const makeAcquireRequest = (key: string, claim: string, overrides: object = {}) => ({
  key,
  claim,
  holder: `holder of ${claim}`,
  ttlMs: HOUR_MS,
  ...overrides,
})

export const makeGrant = (key: string, claim: string, token = 1) => ({
  key,
  claim,
  token,
  holder: `holder of ${claim}`,
})

/** Acquires a lease and returns its token. Throws if it was not granted. */
export async function acquireOrThrow(
  store: LeaseStore,
  key: string,
  claim: string,
  overrides: object = {},
): Promise<number> {
  const answer = await store.acquire(makeAcquireRequest(key, claim, overrides))
  if (answer.is !== 'granted') throw new Error(`not granted: ${JSON.stringify(answer)}`)
  return answer.token
}
