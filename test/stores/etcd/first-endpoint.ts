// A new store starts with the endpoint that answers first. Some tests need that to be the first of the list.
import type { LeaseStore } from '../../../src/index.js'

/** Makes the store's first call. Its long timeout gives the first endpoint a head start of many seconds. */
export async function useFirstEndpoint(store: LeaseStore): Promise<void> {
  await store.inspect('any', { timeoutMs: 1_200_000 })
}
