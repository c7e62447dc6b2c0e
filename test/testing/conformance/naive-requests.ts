// Faults of stores that apply the right rules, but alter a request first or split it into a read and a write.
import type { LeaseStore, RenewRequest } from '../../../src/protocol/contract.js'
import * as right from '../../../src/protocol/protocol.js'
import type { StoreBehaviour } from './naive-store.js'

const wholeSeconds = (ms: number) => Math.max(1, ms - (ms % 1_000))
const in32Bits = (ms: number) => Math.min(ms, 2 ** 31 - 1)

/** Stores another TTL at a grant than it reports. */
const grantsFor = (stored: (ttlMs: number) => number): Partial<StoreBehaviour> => ({
  acquire: (state, request, nowMs, rules) => ({
    ...right.acquire(state, request, nowMs, rules),
    state: right.acquire(state, { ...request, ttlMs: stored(request.ttlMs) }, nowMs, rules).state,
  }),
})

/** Stores another TTL at a renewal than it reports. */
const renewsFor = (stored: (ttlMs: number, place: number) => number): Partial<StoreBehaviour> => ({
  renewMany: (leases, renewOne) =>
    Promise.all(
      leases.map(async (lease, place) => {
        const outcome = await renewOne({ ...lease, ttlMs: stored(lease.ttlMs, place) })
        return outcome.is === 'renewed' ? { ...outcome, ttlMs: lease.ttlMs } : outcome
      }),
    ),
})

/** Checks that `claim` holds the key, and returns the claim that holds it one step later, which a blind write hits. */
async function claimAtWrite(store: LeaseStore, { key, claim }: Pick<RenewRequest, 'key' | 'claim'>): Promise<string> {
  if ((await store.inspect(key))?.claim !== claim) return claim
  return (await store.inspect(key))?.claim ?? claim
}

/** Each with its own fault, by name. */
export const requestFaults: Record<string, Partial<StoreBehaviour>> = {
  'rounds the TTL of a grant down to seconds': grantsFor(wholeSeconds),
  'keeps the TTL of a grant in 32 bits': grantsFor(in32Bits),
  'rounds the TTL of a renewal down to seconds': renewsFor(wholeSeconds),
  'keeps the TTL of a renewal in 32 bits': renewsFor(in32Bits),
  'extends only the first lease of a batch': renewsFor((ttlMs, place) => (place === 0 ? ttlMs : 1)),
  'cuts claims to 50 characters': {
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
        const blind = leases.map(async (lease) => ({ ...lease, claim: await claimAtWrite(store, lease) }))
        return store.renew(await Promise.all(blind))
      },
    }),
  },
  'replaces with a read and then a write': {
    wrap(store) {
      const writers = new Map<string, string>()
      return {
        async acquire(request) {
          const { key, claim, replaces } = request
          if (replaces === undefined || (await store.inspect(key))?.claim !== replaces) return store.acquire(request)
          const overwritten = writers.get(replaces) ?? replaces
          writers.set(replaces, claim)
          return store.acquire({ ...request, replaces: overwritten })
        },
      }
    },
  },
}
