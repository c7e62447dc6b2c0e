// Loses a lease to a fault on a real server, without waiting for its TTL.
import { createLeases, type LeaseStore } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { createSkippingClock } from '../../servers/skipping-clock.js'
import { waitUntil } from '../../servers/waiting.js'

const TTL_MS = 3_600_000

/**
 * Takes a lease, starts `fault`, and lets one renewal fail. Returns the outcome of that renewal and the warning about
 * the loss. `failsBy` says whether the renewal ends at Holdfast's timeout, or with an error of the pool.
 */
export async function loseLease(
  store: LeaseStore,
  failsBy: 'timeout' | 'error',
  fault: () => unknown,
): Promise<{ outcome: unknown; warning: string | undefined }> {
  const [clock, printed] = [createSkippingClock(), captureWarnings()]
  let outcome: unknown
  const leases = createLeases({
    store,
    clock,
    ttlMs: TTL_MS,
    ...(failsBy === 'error' && { callTimeoutMs: 60_000 }),
    keepWarnings: true,
    closeStore: false,
    onEvent(event) {
      if (event.type !== 'renewal-failed') return
      outcome = Object(event.cause).outcome
      clock.skip(TTL_MS)
    },
  })
  const lease = await leases.acquire(crypto.randomUUID(), { waitMs: 60_000 })
  await fault()
  clock.skip(TTL_MS / 2)
  await waitUntil('the loss', async () => {
    if (failsBy === 'timeout') clock.skip(500)
    return !lease.held
  })
  const closed = leases.close({ drainMs: 1 }).catch(() => {})
  clock.skip(TTL_MS)
  await closed
  return { outcome, warning: printed.find((line) => line.startsWith('HOLDFAST_LEASE_LOST')) }
}

export const fullPoolWarning = (library: string): RegExp =>
  new RegExp(`a renewal.* the ${library} pool had no free connection: .* give Holdfast its own pool`)

export const NO_RESPONSE_WARNING = 'did not respond to a renewal within 2000 ms; check that it is reachable'
