// Helpers that observe a library from the outside, and format the observations for the report. A library under test may
// throw or never return, so the tests turn both into values that they can grade.
import type { LockStatus } from '../peers/library.js'

/** Whether a promise resolved (`value`), rejected (`error`) or was still pending at the timeout (`open`). */
export type Outcome<T> =
  | { readonly kind: 'value'; readonly value: T; readonly tookMs: number }
  | { readonly kind: 'error'; readonly error: unknown; readonly tookMs: number }
  | { readonly kind: 'open'; readonly tookMs: number }

export const nowMs = () => performance.now()
export const realSleep = (ms: number) => new Promise<void>((resolve) => setTimeout(resolve, Math.max(0, ms)))

/** Waits up to `timeoutMs` for a promise to settle. It never rejects, and does not cancel the call at the timeout. */
export function observe<T>(promise: Promise<T>, timeoutMs: number): Promise<Outcome<T>> {
  const startedAtMs = nowMs()
  const elapsedMs = () => nowMs() - startedAtMs

  return new Promise((resolve) => {
    const timer = setTimeout(() => resolve({ kind: 'open', tookMs: elapsedMs() }), timeoutMs)
    const finish = (outcome: Outcome<T>) => {
      clearTimeout(timer)
      resolve(outcome)
    }
    promise.then(
      (value) => finish({ kind: 'value', value, tookMs: elapsedMs() }),
      (error: unknown) => finish({ kind: 'error', error, tookMs: elapsedMs() }),
    )
  })
}

/** Whether work that uses every check that the library offers would consider the lock held. It sends no command. */
export const seemsHeld = ({ isHeld, signal }: LockStatus): boolean => signal?.aborted !== true && isHeld?.() !== false

/** Polls every 10 ms until the lock no longer seems held, or until the deadline. */
export async function pollWhileHeld(status: LockStatus, deadlineMs: number): Promise<void> {
  while (seemsHeld(status) && nowMs() < deadlineMs) await realSleep(10)
}

/** Rounds a duration for the report, for example to "74 ms", "2,150 ms" or "12.0 s". */
export function formatMs(durationMs: number): string {
  if (Math.abs(durationMs) >= 10_000) return `${(durationMs / 1000).toFixed(1)} s`
  const stepMs = Math.abs(durationMs) < 100 ? 1 : 10
  return `${(Math.round(durationMs / stepMs) * stepMs).toLocaleString('en-US')} ms`
}

/** The most specific name of an error. If its `name` is generic, this is the name of its class, or its `code`. */
export function errorName(error: unknown): string {
  if (!(error instanceof Error)) return String(error)
  const name = error.name === 'Error' ? error.constructor.name : error.name
  const { code } = error as { code?: unknown }
  return name === 'Exception' && typeof code === 'string' ? code : name
}
