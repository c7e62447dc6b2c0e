// Makes a client lose a lease through a fault on a real server. The clock skips ahead, so no test waits for the TTL.
import { createLeases, type LeaseStore } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { createSkippingClock } from '../../servers/skipping-clock.js'
import { waitUntil } from '../../servers/waiting.js'

const TTL_MS = 3_600_000

/**
 * Takes a lease, calls `startFault`, and lets one renewal fail. Returns the outcome of that renewal and the warning
 * about the loss. `failsBy` says whether the renewal ends at Holdfast's timeout, or with an error of the pool.
 */
export async function loseLease(
  store: LeaseStore,
  failsBy: 'timeout' | 'error',
  startFault: () => unknown,
): Promise<{ outcome: unknown; warning: string | undefined }> {
  const clock = createSkippingClock()
  const warnings = captureWarnings()
  let outcome: unknown
  const leases = createLeases({
    store,
    clock,
    ttlMs: TTL_MS,
    ...(failsBy === 'error' && { callTimeoutMs: 60_000 }),
    closeStore: false,
    onEvent(event) {
      if (event.type !== 'renewal-failed') return
      outcome = Object(event.cause).outcome
      clock.skip(TTL_MS) // The lease expires before another renewal can succeed.
    },
  })
  const lease = await leases.acquire(crypto.randomUUID(), { waitMs: 60_000 })

  await startFault()
  clock.skip(TTL_MS / 2) // A renewal is now due.
  await waitUntil('the loss', async () => {
    if (failsBy === 'timeout') clock.skip(500)
    return !lease.held
  })

  const closed = leases.close({ drainMs: 1 }).catch(() => {})
  clock.skip(TTL_MS)
  await closed
  return { outcome, warning: warnings.find((line) => line.startsWith('HOLDFAST_LEASE_LOST')) }
}

export const fullPoolWarning = (library: string): RegExp =>
  new RegExp(`a renewal.* the ${library} pool had no free connection: .* give Holdfast its own pool`)

export const NO_RESPONSE_WARNING = 'did not respond to a renewal within 2000 ms; check that it is reachable'
