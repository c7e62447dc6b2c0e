// Each mutation removes one guard from the built code. The simulation must then find a violation within the stated
// number of seeds. Guards that the simulation cannot see are listed below, each with the test that covers it.
import type { ScenarioName } from 'holdfast/testing'
import { deadlines } from './mutations/deadlines.js'
import { localHandover } from './mutations/local-handover.js'
import { observed } from './mutations/observed.js'
import { orphans } from './mutations/orphans.js'
import { quorum } from './mutations/quorum.js'
import { store } from './mutations/store.js'
import { storeLimit } from './mutations/store-limit.js'
import { waiting } from './mutations/waiting.js'
import { work } from './mutations/work.js'

export interface Mutation {
  readonly name: string
  /** What the guard is for. */
  readonly guard: string
  /** The built file, below `dist/`. */
  readonly file: string
  /** Occurs exactly once in the file. */
  readonly find: string
  readonly replace: string
  /** A second patch, where two guards stand behind each other. */
  readonly also?: { readonly file: string; readonly find: string; readonly replace: string }
  readonly scenario: ScenarioName
  /** Found within so many seeds. */
  readonly seeds: number
  /** The guarantees whose violation counts as finding it. */
  readonly expects: readonly string[]
}

export const mutations: readonly Mutation[] = [
  ...deadlines,
  ...orphans,
  ...observed,
  ...quorum,
  ...store,
  ...storeLimit,
  ...localHandover,
  ...waiting,
  ...work,
]

/** A guard that the simulation cannot see. */
export interface Unseen {
  readonly guard: string
  readonly file: string
  readonly why: string
  /** The test that fails without it: its file, and a part of its title. */
  readonly seenBy: { readonly file: string; readonly title: string }
}

export const unseen: readonly Unseen[] = [
  {
    guard: 'a release wakes every waiter that has room',
    file: 'protocol/limit.ts',
    why: 'waiters that are not woken enter at their next poll',
    seenBy: { file: 'model/limit.test.ts', title: 'no invariant is violated' },
  },
  {
    guard: 'a writer that has stopped polling holds back no readers of a key that stays held',
    file: 'protocol/limit.ts',
    why: 'its keys become free from time to time, and the store then drops such waiters',
    seenBy: { file: '../src/testing/conformance/limit-queue.ts', title: 'has stopped polling holds back no readers' },
  },
  {
    guard: 'a handed-over lease starts with the expiry of the previous one',
    file: 'client/local-handover.ts',
    why: 'the error would be below 250 ms, and the margin covers most of that',
    seenBy: { file: 'client/local-handover.test.ts', title: 'the new lease keeps the old deadline' },
  },
  {
    guard: 'a lease with minHoldMs is handed over by the store',
    file: 'client/local-handover.ts',
    why: 'it takes some 1,700 seeds: the one message that tells the store has to be lost',
    seenBy: { file: 'client/local-handover.test.ts', title: 'the next lease has minHoldMs' },
  },
  {
    guard: 'a grant that comes after its own deadline is rejected, and its claim is withdrawn',
    file: 'client/acquire-loop.ts',
    why: 'the lease would be lost at once, and would expire within its margin',
    seenBy: { file: 'client/withdrawal.test.ts', title: 'answered too late to be of use' },
  },
  {
    guard: 'a repeat that certainly did nothing leaves it unknown whether the first was applied',
    file: 'client/acquire-loop.ts',
    why: 'the outcome in an error affects neither the store nor the holder',
    seenBy: { file: 'client/acquire.test.ts', title: 'the outcome stays unknown even if a repeat was not applied' },
  },
  {
    guard: 'a renewal that is confirmed after the loss is withdrawn',
    file: 'client/lease-handle.ts',
    why: 'at the loss that renewal was unanswered, so the withdrawal was planned already',
    seenBy: { file: 'client/withdrawal.test.ts', title: 'a confirmation is the first thing to run after a long block' },
  },
  {
    guard: 'a renewal that the store refuses ends the lease at once',
    file: 'client/lease-handle.ts',
    why: 'without it the lease ends at its deadline, which is safe, only later',
    seenBy: { file: 'client/revoke.test.ts', title: 'revoked by force is lost at its next renewal' },
  },
  {
    guard: 'where a store does not queue, handovers in a row are capped',
    file: 'client/local-queue.ts',
    why: 'the memory store queues, so it passes the turn on by itself',
    seenBy: { file: 'client/local-queue.test.ts', title: 'at most maxHandovers in a row' },
  },
  {
    guard: 'a sweep keeps the queues that are in use',
    file: 'client/local-queue.ts',
    why: 'it uses too few keys to cause a sweep',
    seenBy: {
      file: 'client/local-queue.test.ts',
      title: 'the queue of a key in use survives',
    },
  },
  {
    guard: 'a lease whose deadline has passed holds back no caller',
    file: 'client/local-queue.ts',
    why: 'without it callers are only refused until the alarm of the lease fires',
    seenBy: {
      file: 'client/local-queue.test.ts',
      title: 'is not refused because of a lease whose deadline has passed',
    },
  },
  {
    guard: 'a revoked lease stays held only if the store still has its claim',
    file: 'client/renewals.ts',
    why: 'a forced revoke allows two holders at once in any case',
    seenBy: { file: 'client/revoke.test.ts', title: 'is lost although its key is held again' },
  },
  {
    guard: 'a reader starts as soon as the local writer in front of it gives up',
    file: 'client/wait-list.ts',
    why: 'without it the reader starts at the next release, which is only slower',
    seenBy: { file: 'client/semaphore.test.ts', title: 'the writer in front of them gives up' },
  },
  {
    guard: 'a key with several holders changes hands only through the store',
    file: 'client/local-handover.ts',
    why: 'the scenario with limits has no local handovers',
    seenBy: { file: 'client/semaphore.test.ts', title: 'does not hand the key to a writer of its client' },
  },
  {
    guard: 'losing a lease whose handover is unconfirmed withdraws both claims',
    file: 'client/local-handover.ts',
    why: 'such a lease is nearly always lost at its deadline, and then the old claim expires within the margin',
    seenBy: { file: 'client/local-handover.test.ts', title: 'is lost before its handover is confirmed' },
  },
]
