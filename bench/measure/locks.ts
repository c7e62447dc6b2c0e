// What the benchmarks of free keys share: the keys, and Holdfast as a subject.
import { createLeases, type LeaseClient, type LeaseStore } from 'holdfast'
import { type Call, type Defer, HOLDFAST, type RateSubject } from '../harness/benchmark.js'

export const TTL_MS = 30_000

/** Each worker of each subject cycles through 16 keys of its own. */
export const keyOf = (subject: string, worker: number, n: number): string => `${subject}-${worker}-${n % 16}`

type OpenStore = (defer: Defer) => Promise<LeaseStore> | LeaseStore

function subject(name: string, openStore: OpenStore, callOf: (leases: LeaseClient) => Call): RateSubject {
  return {
    name,
    async open(defer) {
      const leases = createLeases({ store: await openStore(defer), ttlMs: TTL_MS })
      defer(() => leases.close())
      return callOf(leases)
    },
  }
}

export const acquiring = (openStore: OpenStore, name = HOLDFAST): RateSubject =>
  subject(name, openStore, (leases) => async (worker, n) => (await leases.acquire(keyOf('own', worker, n))).release())

const noWork = () => {}

export const holding = (openStore: OpenStore): RateSubject =>
  subject(`${HOLDFAST}, hold()`, openStore, (leases) => (worker, n) => leases.hold(keyOf('hold', worker, n), noWork))

/** The `hold` of docs/getting-started.md. A lease creates its signal only when the work reads it. */
export const holdingWithSignal = (openStore: OpenStore): RateSubject =>
  subject(
    `${HOLDFAST}, hold() with signal`,
    openStore,
    (leases) => (worker, n) =>
      leases.hold(keyOf('signal', worker, n), { maxHoldMs: 600_000 }, ({ signal }) => signal.aborted),
  )
