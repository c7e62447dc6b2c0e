// Gives the calls of conformance cases a long timeout. A store's default timeout can be as short as 5 s, which a busy
// machine can exceed, and no case tests that default.
import type { LeaseStore } from '../../../src/index.js'
import type { ConformanceFactory } from '../../../src/testing/index.js'

export const CALL_TIMEOUT_MS = 60_000
const LONG_TIMEOUT = { timeoutMs: CALL_TIMEOUT_MS }

const withLongDefaultTimeout = (store: LeaseStore): LeaseStore => ({
  name: store.name,
  contract: store.contract,
  get capabilities() {
    return store.capabilities
  },
  acquire: (request, call = LONG_TIMEOUT) => store.acquire(request, call),
  renew: (leases, call = LONG_TIMEOUT) => store.renew(leases, call),
  release: (grant, call = LONG_TIMEOUT) => store.release(grant, call),
  withdraw: (key, claim, call = LONG_TIMEOUT) => store.withdraw(key, claim, call),
  inspect: (key, call = LONG_TIMEOUT) => store.inspect(key, call),
  revoke: (key, options, call = LONG_TIMEOUT) => store.revoke(key, options, call),
  list: (options) => store.list(options),
  close: () => store.close(),
  ...(store.watch && { watch: store.watch.bind(store) }),
})

export const withLongTimeouts =
  (create: ConformanceFactory): ConformanceFactory =>
  async () => {
    const target = await create()
    const open = target.open?.bind(target)
    return {
      ...target,
      store: withLongDefaultTimeout(target.store),
      ...(open && { open: async () => withLongDefaultTimeout(await open()) }),
    }
  }
