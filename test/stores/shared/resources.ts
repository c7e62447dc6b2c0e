// One workload for every store that has a server. However many keys, waits and listings a process has finished, the
// server must hold a bounded number of resources for it. Records that `prune` or expiry removes are not counted.
import { expect } from 'vitest'
import { createLeases, type LeaseStore } from '../../../src/index.js'

/** The bound of a resource that has one entry for each recently used key. */
export const RECENT_KEYS_MAX = 250
/** The bound of every other resource. */
const RESOURCES_MAX = 50

// The smallest counts with which one leaked resource for each key, wait or listing exceeds its bound.
const KEYS = RECENT_KEYS_MAX + 1
const ROUNDS = RESOURCES_MAX + 1

const CALLERS = 8
/** Longer than the test, so that neither expiry nor a timeout cleans up. */
const LONG_DURATIONS = { ttlMs: 600_000, waitMs: 600_000, callTimeoutMs: 60_000 }

type Counts = Readonly<Record<string, number>>

interface ResourceSubject {
  /** Called twice. Each store needs its own connections, as in a separate process. The workload closes the stores. */
  createStore(): LeaseStore | Promise<LeaseStore>
  /** Asks the server for the number of each resource. */
  countResources(): Counts | Promise<Counts>
  /** The resources whose bound differs from `RESOURCES_MAX`. */
  readonly bounds?: Counts
}

/** Runs the workload on two clients, and checks the counts before the clients close. */
export async function expectBoundedResources({
  createStore,
  countResources,
  bounds = {},
}: ResourceSubject): Promise<void> {
  const onWaitingByKey = new Map<string, () => void>()
  const store = await createStore()
  const holder = createLeases({ store: await createStore(), ...LONG_DURATIONS })
  const waiter = createLeases({
    store,
    ...LONG_DURATIONS,
    onEvent(event) {
      if (event.type === 'waiting') onWaitingByKey.get(event.key)?.()
    },
  })

  /** Waits for a held key, and calls `endWait` during the wait. */
  async function waitForKey(key: string, endWait: (controller: AbortController) => unknown): Promise<void> {
    const controller = new AbortController()
    const started = new Promise<void>((resolve) => onWaitingByKey.set(key, resolve))
    // The round trip of `inspect` gives the watch time to reach the server.
    const ended = started.then(() => store.inspect(key)).then(() => endWait(controller))
    await Promise.all([waiter.hold(key, { signal: controller.signal }, () => {}), ended])
  }

  try {
    // Waits that are cancelled, and waits that get the key.
    await repeatConcurrently(ROUNDS, async (round) => {
      const lease = await holder.acquire(`contended:${round}`)
      const cancelled = waitForKey(lease.key, (controller) => controller.abort(new Error('cancelled')))
      await expect(cancelled).rejects.toThrow('cancelled')
      await waitForKey(lease.key, () => lease.release())
    })

    // Listings that the caller abandons after the first entry.
    await repeatConcurrently(ROUNDS, async () => {
      for await (const _ of store.list({ free: true })) break
    })

    // The record of a schedule lasts for years, which makes etcd remember ended claims for hours.
    if (store.name !== 'quorum') await new Promise<void>((resolve) => holder.schedule('report', 1_000, () => resolve()))
    await repeatConcurrently(KEYS, (order) => holder.hold(`order:${order}`, () => {}))

    // Stores clean up in the background. NaN counts as exceeded, so that a counter which was not found fails the test.
    const findExceededBounds = async () =>
      Object.entries(await countResources()).filter(([name, count]) => !(count <= (bounds[name] ?? RESOURCES_MAX)))
    await expect.poll(findExceededBounds, { interval: 250 }).toEqual([])
  } finally {
    await Promise.all([holder.close(), waiter.close()])
  }
}

/** Calls `work` with each number below `count`, for `CALLERS` numbers at a time. */
async function repeatConcurrently(count: number, work: (index: number) => Promise<unknown>): Promise<void> {
  let next = 0
  const runCaller = async () => {
    while (next < count) await work(next++)
  }
  await Promise.all(Array.from({ length: CALLERS }, runCaller))
}
