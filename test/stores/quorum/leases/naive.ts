// A simple quorum with a switch for each flaw that is known from other libraries. The scenarios run on it as a negative
// control: each scenario must fail when its flaw is switched on.

import {
  type AcquireRequest,
  type Granted,
  type LeaseStore,
  type RenewOutcome,
  StoreError,
  systemClock,
} from '../../../../src/index.js'
import type { QuorumStoreOptions } from '../../../../src/stores/quorum/index.js'

export interface QuorumBehaviour {
  /** How many votes make a majority. `answerCount` is the number of nodes that have responded. */
  readonly votesNeeded: (nodeCount: number, answerCount: number) => number
  /** Withdraws a claim from all nodes after a failed acquire or renewal. */
  readonly withdraws: boolean
  /** Writes the greatest granted token back to the nodes that granted a smaller one. */
  readonly writesBack: boolean
  /** Fails an acquire whose majority responds after the TTL has elapsed. */
  readonly checksElapsedTime: boolean
  readonly waitsForAll: boolean
  /** Restores a lease on the nodes that lost it, even without a majority. */
  readonly healsAlways: boolean
}

export const NO_FLAWS: QuorumBehaviour = {
  votesNeeded: (nodeCount) => Math.floor(nodeCount / 2) + 1,
  withdraws: true,
  writesBack: true,
  checksElapsedTime: true,
  waitsForAll: false,
  healsAlways: false,
}

export const KNOWN_FLAWS = {
  'counts only the nodes that respond': {
    votesNeeded: (_: number, answerCount: number) => Math.floor(answerCount / 2) + 1,
  },
  'treats half as a majority': { votesNeeded: (nodeCount: number) => Math.ceil(nodeCount / 2) },
  'never withdraws a claim': { withdraws: false },
  'never writes the token back': { writesBack: false },
  'ignores the elapsed time': { checksElapsedTime: false },
  'waits for all nodes': { waitsForAll: true },
  'heals without a majority': { healsAlways: true },
} satisfies Record<string, Partial<QuorumBehaviour>>

/** The quorums of this factory implement only the operations that the scenarios use. */
export const createNaiveQuorumFactory =
  (behaviour: QuorumBehaviour) =>
  (stores: readonly LeaseStore[], { clock = systemClock, nodeTimeoutMs = 100 }: QuorumStoreOptions): LeaseStore => {
    const nodeCount = stores.length
    const failed = (cause: unknown) => ({ failed: cause })
    type Reply<T> = { node: LeaseStore; answer: T } | { failed: unknown }

    /** Waits until a majority has said yes, a majority is out of reach, or all nodes have replied. */
    function askAll<T>(send: (store: LeaseStore) => Promise<T>, isYes: (answer: T) => boolean): Promise<Reply<T>[]> {
      const replies: Reply<T>[] = []
      return new Promise((resolve) => {
        const addReply = (reply: Reply<T>) => {
          replies.push(reply)
          const answers = replies.flatMap((received) => ('answer' in received ? [received.answer] : []))
          const yesCount = answers.filter(isYes).length
          const needed = behaviour.votesNeeded(nodeCount, nodeCount)
          const isDecided =
            !behaviour.waitsForAll && (yesCount >= needed || answers.length - yesCount > nodeCount - needed)
          if (isDecided || replies.length === nodeCount) resolve(replies)
        }

        for (const node of stores) {
          let hasReplied = false
          const replyOnce = (reply: Reply<T>) => {
            if (!hasReplied) addReply(reply)
            hasReplied = true
          }
          clock.setTimer(nodeTimeoutMs, () => replyOnce(failed(new Error('no answer'))))
          send(node).then(
            (answer) => replyOnce({ node, answer }),
            (error) => replyOnce(failed(error)),
          )
        }
      })
    }

    const withdrawAll = (key: string, claim: string) => {
      if (behaviour.withdraws) for (const store of stores) store.withdraw(key, claim).catch(() => {})
    }

    async function acquire(request: AcquireRequest) {
      const sentMs = clock.monoMs()
      const proposedToken = clock.wallMs() * 1000
      const replies = await askAll(
        (store) => store.acquire({ ...request, tokenFloor: proposedToken }),
        ({ is }) => is === 'granted',
      )
      const answers = replies.flatMap((reply) => ('answer' in reply ? [reply] : []))
      const grants = answers.flatMap(({ node, answer }) => (answer.is === 'granted' ? [{ node, answer }] : []))
      const needed = behaviour.votesNeeded(nodeCount, answers.length)

      if (grants.length >= needed && grants.length > 0) {
        const token = Math.max(...grants.map(({ answer }) => answer.token))
        if (behaviour.writesBack)
          for (const { node, answer } of grants)
            if (answer.token < token) await node.acquire({ ...request, tokenFloor: token })
        if (!behaviour.checksElapsedTime || clock.monoMs() < sentMs + request.ttlMs)
          return { is: 'granted', token, ttlMs: request.ttlMs } satisfies Granted
        withdrawAll(request.key, request.claim)
        throw new StoreError('too late', { outcome: 'unknown' })
      }

      withdrawAll(request.key, request.claim)
      const refusals = answers.flatMap(({ answer }) => (answer.is === 'held' ? [answer] : []))
      if (refusals.length > nodeCount - needed && refusals[0]) return refusals[0]
      throw new StoreError('no majority', { outcome: replies.length - answers.length > 0 ? 'unknown' : 'none' })
    }

    async function renewOne(key: string, claim: string, ttlMs: number): Promise<RenewOutcome> {
      const replies = await askAll(
        (store) => store.renew([{ key, claim, ttlMs }]),
        ([outcome]) => outcome?.is === 'renewed',
      )
      const answers = replies.flatMap((reply) => ('answer' in reply ? [reply] : []))

      if (behaviour.healsAlways)
        for (const { node, answer } of answers)
          if (answer[0]?.is === 'lost') await node.acquire({ key, claim, ttlMs, holder: claim, tokenFloor: 1 })
      if (behaviour.healsAlways && answers.length >= behaviour.votesNeeded(nodeCount, nodeCount))
        return { is: 'renewed', ttlMs }

      const renewedCount = answers.filter(({ answer }) => answer[0]?.is === 'renewed').length
      if (renewedCount >= behaviour.votesNeeded(nodeCount, answers.length)) return { is: 'renewed', ttlMs }
      withdrawAll(key, claim)
      return (
        answers.flatMap(({ answer }) => answer).find(({ is }) => is === 'lost') ?? { is: 'unknown', cause: 'no answer' }
      )
    }

    return {
      name: 'naive quorum',
      contract: 1,
      capabilities: { ...(stores[0] as LeaseStore).capabilities, fair: false },
      acquire,
      renew: (leases) => Promise.all(leases.map(({ key, claim, ttlMs }) => renewOne(key, claim, ttlMs))),
      async release(grant) {
        const replies = await askAll(
          (store) => store.release(grant),
          ({ is }) => is === 'released',
        )
        return (
          replies.flatMap((reply) => ('answer' in reply ? [reply.answer] : []))[0] ?? { is: 'lost', reason: 'expired' }
        )
      },
      async withdraw(key, claim) {
        await askAll(
          (store) => store.withdraw(key, claim),
          () => true,
        )
      },
      inspect: async () => null,
      async *list() {},
      revoke: async () => null,
      async close() {},
    }
  }
