// Gives the calls of conformance cases a long timeout. No case is about a store's default timeout, which can be as short
// as 5 s, and a busy machine can take longer.
import type { LeaseStore } from '../../../src/index.js'
import type { ConformanceFactory } from '../../../src/testing/index.js'

export const CALL_TIMEOUT_MS = 60_000
const LONG = { timeoutMs: CALL_TIMEOUT_MS }

const wrap = (store: LeaseStore): LeaseStore => ({
  name: store.name,
  contract: store.contract,
  get capabilities() {
    return store.capabilities
  },
  acquire: (request, call = LONG) => store.acquire(request, call),
  renew: (leases, call = LONG) => store.renew(leases, call),
  release: (grant, call = LONG) => store.release(grant, call),
  withdraw: (key, claim, call = LONG) => store.withdraw(key, claim, call),
  inspect: (key, call = LONG) => store.inspect(key, call),
  revoke: (key, options, call = LONG) => store.revoke(key, options, call),
  list: (options) => store.list(options),
  close: () => store.close(),
  ...(store.watch && { watch: store.watch.bind(store) }),
})

export const withLongTimeouts =
  (create: ConformanceFactory): ConformanceFactory =>
  async () => {
    const target = await create()
    const open = target.open?.bind(target)
    return { ...target, store: wrap(target.store), ...(open && { open: async () => wrap(await open()) }) }
  }
