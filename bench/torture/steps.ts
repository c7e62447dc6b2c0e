// The steps that several fault tests share, so that the same behavior gets the same grade in each of them.
import type { LockClient, LockStatus } from '../peers/library.js'
import { fail, partial, pass, type Verdict } from './fault.js'
import { errorName, formatMs, type Outcome, observe, seemsHeld } from './watching.js'
import { KEY } from './world.js'

/** How long a rival tries to get the lock. It is less than any TTL, so a new lock does not expire in the meantime. */
const RIVAL_WAIT_MS = 1_000
const RIVAL_TTL_MS = 10_000

async function rivalGetsLock(rival: LockClient): Promise<boolean> {
  return (await observe(rival.acquire(KEY, RIVAL_TTL_MS), RIVAL_WAIT_MS)).kind === 'value'
}

/** Blocks the event loop, as a long garbage collection does, but without using the CPU. */
export function freezeProcess(durationMs: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, durationMs)
}

/**
 * Runs `grade` as the work under the lock, and resolves with its verdict without waiting for the release. Rejects if
 * the lock is not granted.
 */
export function gradeDuringWork(
  holder: LockClient,
  ttlMs: number,
  grade: (status: LockStatus) => Promise<Verdict>,
): Promise<Verdict> {
  return new Promise((resolve, reject) => {
    holder.hold(KEY, ttlMs, (status) => grade(status).then(resolve, reject)).catch(reject)
  })
}

/** Grades a lock that the library should still hold, by comparing what it reports with what a rival finds. */
export async function gradeHeldLock(status: LockStatus, rival: LockClient, context: string): Promise<Verdict> {
  const hasRivalGotIn = await rivalGetsLock(rival)
  if (!seemsHeld(status)) return partial(`${context}; reported the lock as lost`)
  if (hasRivalGotIn) return fail(`${context}; another caller got the lock too, so there were two holders`)
  return pass(`${context}; the lock kept another caller out`)
}

/** Grades an acquire that did not grant a free lock. A refusal is acceptable if it leaves the key free. */
export async function gradeRefusal(outcome: Outcome<unknown>, rival: LockClient): Promise<Verdict> {
  const hasRejected = outcome.kind === 'error'
  const callText = hasRejected
    ? `${errorName(outcome.error)} after ${formatMs(outcome.tookMs)}`
    : `still waiting after ${formatMs(outcome.tookMs)}`

  if (!(await rivalGetsLock(rival))) return fail(`${callText}; an orphaned lock blocked the key`)
  return hasRejected ? pass(`${callText}; the key was free`) : fail(`${callText}, although the key was free`)
}
