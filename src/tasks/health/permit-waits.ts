// Says which run of an entry waits for a permit, for the page and the command. A wait is not stored, so it is inferred.
import type { ScheduleStatus } from './status.js'

/** A run that has a permit starts within this time. */
const START_MS = 5_000
/** A process notices a request within this time. */
const NOTICE_MS = 30_000

type State = Pick<
  ScheduleStatus,
  'mayWaitForPermit' | 'isRemoved' | 'willRestart' | 'pausedMs' | 'requestedMs' | 'nextMs' | 'nextAttemptMs'
>

export type WaitingRunKind = 'restart' | 'request' | 'scheduled' | 'attempt'

/** Returns undefined if no run waits for a permit. A pause holds back every run but a requested one. */
export function inferRunAwaitingPermit(state: State, nowMs: number): WaitingRunKind | undefined {
  const { requestedMs = nowMs, nextMs = nowMs, nextAttemptMs = nowMs } = state
  if (!state.mayWaitForPermit || state.isRemoved) return undefined
  if (nowMs - requestedMs > NOTICE_MS) return 'request'
  if (state.pausedMs !== undefined) return undefined
  if (nowMs - nextMs > START_MS) return 'scheduled'
  if (state.willRestart) return 'restart'
  return nowMs - nextAttemptMs > START_MS ? 'attempt' : undefined
}
