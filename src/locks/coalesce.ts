// Request coalescing: callers that wait for the same lock share one run of the work, instead of running it in turn.
//
// They form a group, in which each member waits with its own timeout and signal. The first member to get the lock runs
// its work, and all members receive the result. A caller that arrives during the run starts a new group, because the
// run may have missed a change that this caller has just made.

import type { AbortHub } from '../core/abort-hub.js'
import { deferred } from '../core/deferred.js'
import type { LeaseHandle } from './lease-handle.js'

interface Group {
  readonly members: Set<Member>
  /** Aborts the run when every member has left. */
  readonly controller: AbortController
}

interface Member {
  resolve(value: unknown): void
  reject(error: unknown): void
  stopWaiting?: () => void
}

/** Waits for the key, then calls `onGrant` or `onError`. Returns a function that cancels the wait. */
export type WaitForLease = (
  signal: AbortSignal,
  onGrant: (lease: LeaseHandle) => void,
  onError: (error: unknown) => void,
) => () => void

export class Coalescer {
  readonly #abortHub: AbortHub
  readonly #waitingGroupsByKey = new Map<string, Group>()

  constructor(abortHub: AbortHub) {
    this.#abortHub = abortHub
  }

  /** Returns the result of a run that starts after this call. */
  join<T>(
    key: string,
    signal: AbortSignal | undefined,
    waitForLease: WaitForLease,
    run: (lease: LeaseHandle) => Promise<T>,
  ): Promise<T> {
    signal?.throwIfAborted()

    const group: Group = this.#waitingGroupsByKey.get(key) ?? { members: new Set(), controller: new AbortController() }
    const { members, controller } = group
    this.#waitingGroupsByKey.set(key, group)
    const closeToNewMembers = () => {
      if (this.#waitingGroupsByKey.get(key) === group) this.#waitingGroupsByKey.delete(key)
    }

    // `startRun` is called in the middle of an update of the lock's wait queue, often by the previous holder's release.
    // The promise delays `run` until that is done, and gives it the async context of this caller.
    const leaseGranted = deferred<LeaseHandle>()
    leaseGranted.promise.then(run).then(
      (value) => {
        for (const member of members) member.resolve(value)
      },
      (error: unknown) => {
        for (const member of members) member.reject(error)
      },
    )
    const startRun = (lease: LeaseHandle) => {
      closeToNewMembers()
      for (const member of members) member.stopWaiting?.()
      leaseGranted.resolve(lease)
    }

    let removeAbortListener: (() => void) | undefined
    return new Promise<T>((resolve, reject) => {
      const member: Member = { resolve, reject }
      const leaveGroup = (error: unknown) => {
        members.delete(member)
        member.stopWaiting?.()
        reject(error)
        if (members.size > 0) return
        closeToNewMembers()
        controller.abort(error)
      }

      members.add(member)
      removeAbortListener = signal && this.#abortHub.on(signal, () => leaveGroup(signal.reason))
      member.stopWaiting = waitForLease(controller.signal, startRun, leaveGroup)
    }).finally(() => removeAbortListener?.())
  }
}
