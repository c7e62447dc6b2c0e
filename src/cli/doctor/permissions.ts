// Checks this user's permissions by trying the store's operations on a temporary key.
import { messageOf } from '../../core/causes.js'
import { type LeaseStore, StoreError } from '../../index.js'
import { type Finding, finding, problem } from './finding.js'

const HOLDER = 'holdfast doctor'

export async function acquireAndWithdrawTestLease(store: Pick<LeaseStore, 'acquire' | 'withdraw'>): Promise<string> {
  const id = crypto.randomUUID()
  const key = `${HOLDER} ${id}`
  await store.acquire({ key, claim: id, holder: HOLDER, ttlMs: 1_000 })
  await store.withdraw(key, id)
  return key
}

/** `attempt` must leave the store unchanged. */
export async function permissionsFinding(what: string, attempt: () => Promise<unknown>): Promise<Finding> {
  try {
    await attempt()
    return finding(what, 'sufficient', ['G1'])
  } catch (error) {
    const unanswered = error instanceof StoreError && error.outcome === 'unknown'
    return finding(what, unanswered ? 'unknown' : 'insufficient', ['G1'], problem(messageOf(error)))
  }
}
