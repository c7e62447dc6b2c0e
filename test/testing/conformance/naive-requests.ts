// Deliberate faults of stores that follow the protocol, but first alter a request or split it into a read and a write.
import type { LeaseStore, RenewRequest } from '../../../src/protocol/contract.js'
import * as protocol from '../../../src/protocol/protocol.js'
import type { StoreBehaviour } from './naive-store.js'

const roundDownToSeconds = (ms: number) => Math.max(1, ms - (ms % 1_000))
const capAt32Bits = (ms: number) => Math.min(ms, 2 ** 31 - 1)

/** A grant reports the requested TTL, but stores the result of `storedTtlMs`. */
const grantsFor = (storedTtlMs: (ttlMs: number) => number): Partial<StoreBehaviour> => ({
  acquire: (state, request, nowMs, rules) => ({
    ...protocol.acquire(state, request, nowMs, rules),
    state: protocol.acquire(state, { ...request, ttlMs: storedTtlMs(request.ttlMs) }, nowMs, rules).state,
  }),
})

/** A renewal reports the requested TTL, but stores the result of `storedTtlMs`. */
const renewsFor = (storedTtlMs: (ttlMs: number, indexInBatch: number) => number): Partial<StoreBehaviour> => ({
  renewMany: (leases, renewOne) =>
    Promise.all(
      leases.map(async (lease, indexInBatch) => {
        const outcome = await renewOne({ ...lease, ttlMs: storedTtlMs(lease.ttlMs, indexInBatch) })
        return outcome.is === 'renewed' ? { ...outcome, ttlMs: lease.ttlMs } : outcome
      }),
    ),
})

/**
 * Simulates a check followed by an unconditional write. If `claim` holds the key at the check, returns the claim that
 * holds it one step later, because the write would affect that claim.
 */
async function claimAtWrite(store: LeaseStore, { key, claim }: Pick<RenewRequest, 'key' | 'claim'>): Promise<string> {
  if ((await store.inspect(key))?.claim !== claim) return claim
  return (await store.inspect(key))?.claim ?? claim
}

export const requestFaults: Record<string, Partial<StoreBehaviour>> = {
  'rounds the TTL of a grant down to seconds': grantsFor(roundDownToSeconds),
  'keeps the TTL of a grant in 32 bits': grantsFor(capAt32Bits),
  'rounds the TTL of a renewal down to seconds': renewsFor(roundDownToSeconds),
  'keeps the TTL of a renewal in 32 bits': renewsFor(capAt32Bits),
  'extends only the first lease of a batch': renewsFor((ttlMs, indexInBatch) => (indexInBatch === 0 ? ttlMs : 1)),
  'truncates claims to 50 characters': {
    wrap: (store) => ({ acquire: (request) => store.acquire({ ...request, claim: request.claim.slice(0, 50) }) }),
  },
  'releases with a read and then a write': {
    wrap: (store) => ({
      release: async (grant) => store.release({ ...grant, claim: await claimAtWrite(store, grant) }),
    }),
  },
  'renews with a read and then a write': {
    wrap: (store) => ({
      async renew(leases) {
        const uncheckedRenewals = leases.map(async (lease) => ({ ...lease, claim: await claimAtWrite(store, lease) }))
        return store.renew(await Promise.all(uncheckedRenewals))
      },
    }),
  },
  'replaces with a read and then a write': {
    wrap(store) {
      // If two acquires both see the same holder, the second overwrites the first, as an unconditional write would.
      const lastWriterByReplacedClaim = new Map<string, string>()
      return {
        async acquire(request) {
          const { key, claim, replaces } = request
          if (replaces === undefined || (await store.inspect(key))?.claim !== replaces) return store.acquire(request)
          const overwrittenClaim = lastWriterByReplacedClaim.get(replaces) ?? replaces
          lastWriterByReplacedClaim.set(replaces, claim)
          return store.acquire({ ...request, replaces: overwrittenClaim })
        },
      }
    },
  },
}
