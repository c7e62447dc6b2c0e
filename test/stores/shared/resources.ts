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
const TIMES = { ttlMs: 600_000, waitMs: 600_000, callTimeoutMs: 60_000 }

type Counts = Readonly<Record<string, number>>

interface Subject {
  /** Called twice. Each store needs its own connections, as in a separate process. The workload closes the stores. */
  createStore(): LeaseStore | Promise<LeaseStore>
  /** Asks the server for the number of each resource. */
  countResources(): Counts | Promise<Counts>
  /** The resources whose bound differs from `RESOURCES_MAX`. */
  readonly bounds?: Counts
}

/** Runs the workload on two clients, and checks the counts before the clients close. */
export async function expectBoundedResources({
  createStore: open,
  countResources: count,
  bounds = {},
}: Subject): Promise<void> {
  const onWaiting = new Map<string, () => void>()
  const store = await open()
  const holder = createLeases({ store: await open(), ...TIMES, onEvent() {} })
  const waiter = createLeases({
    store,
    ...TIMES,
    onEvent(event) {
      if (event.type === 'waiting') onWaiting.get(event.key)?.()
    },
  })

  /** Waits for a held key, and calls `end` during the wait. */
  async function wait(key: string, end: (controller: AbortController) => unknown): Promise<void> {
    const controller = new AbortController()
    const started = new Promise<void>((resolve) => onWaiting.set(key, resolve))
    // The round trip of `inspect` gives the watch time to reach the server.
    const ended = started.then(() => store.inspect(key)).then(() => end(controller))
    await Promise.all([waiter.hold(key, { signal: controller.signal }, () => {}), ended])
  }

  try {
    await times(ROUNDS, async (n) => {
      const lease = await holder.acquire(`contended:${n}`)
      const cancelled = wait(lease.key, (controller) => controller.abort(new Error('cancelled')))
      await expect(cancelled).rejects.toThrow('cancelled')
      await wait(lease.key, () => lease.release())
    })
    await times(ROUNDS, async () => {
      for await (const _ of store.list({ free: true })) break
    })
    // The record of a schedule lasts for years, which makes etcd remember ended claims for hours.
    await new Promise<void>((resolve) => holder.schedule('report', 1_000, () => resolve()))
    await times(KEYS, (n) => holder.hold(`order:${n}`, () => {}))
    // Stores clean up in the background. NaN counts as exceeded, so that a counter which was not found fails the test.
    const exceeded = async () =>
      Object.entries(await count()).filter(([name, n]) => !(n <= (bounds[name] ?? RESOURCES_MAX)))
    await expect.poll(exceeded, { interval: 250 }).toEqual([])
  } finally {
    await Promise.all([holder.close(), waiter.close()])
  }
}

/** Calls `work` with each number below `count`, for `CALLERS` numbers at a time. */
async function times(count: number, work: (n: number) => Promise<unknown>): Promise<void> {
  let next = 0
  const caller = async () => {
    while (next < count) await work(next++)
  }
  await Promise.all(Array.from({ length: CALLERS }, caller))
}
