// A new store chooses the endpoint that responds first. Some tests need it to choose the first one in its list.
import type { LeaseStore } from '../../../src/index.js'

/**
 * The store staggers its probes of the endpoints by a fraction of its first call's timeout. This long timeout therefore
 * gives the first endpoint a head start of many seconds.
 */
export const FIRST_CALL_OPTIONS = { timeoutMs: 1_200_000 }

/** Makes a new store choose its first endpoint. This must be the store's first call. */
export async function useFirstEndpoint(store: LeaseStore): Promise<void> {
  await store.inspect('any', FIRST_CALL_OPTIONS)
}
