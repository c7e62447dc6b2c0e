// Wording that the problems, the command and the page share.

/** A duration, as exact as a reader needs it. */
export function formatRoughDuration(ms: number): string {
  const seconds = Math.round(Math.max(0, ms) / 1_000)
  if (seconds < 120) return `${seconds} s`
  if (seconds < 7_200) return `${Math.floor(seconds / 60)} min`
  return seconds < 172_800 ? `${Math.floor(seconds / 3_600)} h` : `${Math.floor(seconds / 86_400)} days`
}

export const formatCount = (count: number, noun: string, plural = `${noun}s`): string =>
  `${count} ${count === 1 ? noun : plural}`

/** The detail of "Key stuck". */
export const describeStuckKey = (holder: string, heldMs: number, waiters: number): string =>
  `${holder} has held it for ${formatRoughDuration(heldMs)}, with ${formatCount(waiters, 'caller')} waiting.`

/** A wrong store looks healthy, because it has no tasks. The command and the page each end this sentence. */
export const NO_TASKS_HINT = 'If you use schedules, elections or partitions, check the store URL'

/** Shortens a store's error to its cause. An operator needs to know that a write was not sent, but not a read. */
export const stripUnsentReadPrefix = (message: string): string =>
  message.replace(/\b(an inspection|a listing) was not sent: /g, '')
