// A new store starts with the endpoint that answers first. Some tests need that to be the first of the list.
import type { LeaseStore } from '../../../src/index.js'

/** As the timeout of the first call, this gives the first endpoint a head start of many seconds. */
export const FIRST_CALL_OPTIONS = { timeoutMs: 1_200_000 }

/** Makes the store's first call. */
export async function useFirstEndpoint(store: LeaseStore): Promise<void> {
  await store.inspect('any', FIRST_CALL_OPTIONS)
}
