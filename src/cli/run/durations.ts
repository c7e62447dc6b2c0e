// Derives the margin and the grace period from the ttl. If renewals fail, the command gets SIGTERM one margin before
// the lease expires, and SIGKILL after the grace period. The grace period is shorter than the margin, so the command is
// dead before the lease expires in the store. With a ttl of 30 s and the default grace period, the signals are due 24 s
// and 27 s after the last renewal.
import { usageError } from '../exit.js'
import { formatExactDuration } from '../text.js'

export interface JobDurations {
  readonly ttlMs: number
  /** How long before its expiry an unrenewed lease counts as lost. The command is stopped within this time. */
  readonly marginMs: number
  /** From SIGTERM to SIGKILL. */
  readonly graceMs: number
}

/** With a shorter ttl, the watchdog process would have too little time to stop the command. */
const TTL_MS_MIN = 3_000

/** SIGKILL is due at least this long before the lease expires, because a busy machine can send the signal late. */
const SPARE_MS = 250

const GRACE_MS_DEFAULT_MAX = 10_000

const computeMarginMs = (ttlMs: number): number => Math.max(1_000, Math.ceil(ttlMs / 5))

export function resolveJobDurations(ttlMs: number, graceMs: number | undefined): JobDurations {
  if (ttlMs < TTL_MS_MIN)
    throw usageError(`--ttl must be at least ${formatExactDuration(TTL_MS_MIN)}, got ${formatExactDuration(ttlMs)}`)
  const marginMs = computeMarginMs(ttlMs)
  const graceMsMax = marginMs - SPARE_MS
  if (graceMs !== undefined && graceMs > graceMsMax) {
    throw usageError(
      `--grace must be at most ${formatExactDuration(graceMsMax)} with --ttl ${formatExactDuration(ttlMs)} (the margin of ` +
        `${formatExactDuration(marginMs)} minus ${SPARE_MS} ms), got ${formatExactDuration(graceMs)}; raise --ttl or lower --grace`,
    )
  }
  return { ttlMs, marginMs, graceMs: graceMs ?? Math.min(Math.floor(marginMs / 2), GRACE_MS_DEFAULT_MAX) }
}
