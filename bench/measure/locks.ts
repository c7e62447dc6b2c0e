// The parts that the benchmarks of uncontended locks share: the keys, and the subjects that call Holdfast.
import { createLeases, type LeaseStore, type Leases } from 'holdfast'
import { type Defer, HOLDFAST, type RateSubject } from '../harness/benchmark.js'

export const TTL_MS = 30_000

/** Each worker of each subject cycles through its own 16 keys, so no lock is ever contended. */
export const workerKey = (subject: string, worker: number, n: number): string => `${subject}-${worker}-${n % 16}`

type Open<Value> = (defer: Defer) => Promise<Value> | Value

/** The bare call: `acquire` and `release`, without a signal or a time limit. */
export const acquireSubject = (openStore: Open<LeaseStore>, name = HOLDFAST): RateSubject => ({
  name,
  async open(defer) {
    const leases = createLeases({ store: await openStore(defer), ttlMs: TTL_MS })
    defer(() => leases.close())
    return async (worker, n) => (await leases.acquire(workerKey('own', worker, n))).release()
  },
})

/** Calls `hold` as the guides do. The work reads `signal`, because a lease creates it lazily. */
export const holdSubject = (openLeases: Open<Leases>, name = HOLDFAST): RateSubject => ({
  name,
  async open(defer) {
    const leases = await openLeases(defer)
    return (worker, n) =>
      leases.hold(workerKey('hold', worker, n), { maxHoldMs: 600_000 }, async ({ signal }) => signal.aborted)
  },
})
