// The parts that the benchmarks of uncontended locks share: the keys, and the subjects that call Holdfast.
import { createLeases, type LeaseClient, type LeaseStore } from 'holdfast'
import { type Call, type Defer, HOLDFAST, type RateSubject } from '../harness/benchmark.js'

export const TTL_MS = 30_000

/** Each worker of each subject cycles through its own 16 keys, so no lock is ever contended. */
export const workerKey = (subject: string, worker: number, n: number): string => `${subject}-${worker}-${n % 16}`

type OpenStore = (defer: Defer) => Promise<LeaseStore> | LeaseStore

function createSubject(name: string, openStore: OpenStore, createCall: (leases: LeaseClient) => Call): RateSubject {
  return {
    name,
    async open(defer) {
      const leases = createLeases({ store: await openStore(defer), ttlMs: TTL_MS })
      defer(() => leases.close())
      return createCall(leases)
    },
  }
}

/** The bare call: `acquire` and `release`, without a signal or a time limit. */
export const acquireSubject = (openStore: OpenStore, name = HOLDFAST): RateSubject =>
  createSubject(
    name,
    openStore,
    (leases) => async (worker, n) => (await leases.acquire(workerKey('own', worker, n))).release(),
  )

/** Calls `hold` as the guides do. The work reads `signal`, because a lease creates it lazily. */
export const holdSubject = (openStore: OpenStore, name = HOLDFAST): RateSubject =>
  createSubject(
    name,
    openStore,
    (leases) => (worker, n) =>
      leases.hold(workerKey('hold', worker, n), { maxHoldMs: 600_000 }, async ({ signal }) => signal.aborted),
  )

/** Names the additional row in which a library only acquires and releases, without its signal. */
export const bareRowName = (library: string): string => `${library}, no signal`
