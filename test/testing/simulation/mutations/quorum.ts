// Mutations of the quorum's guards: the size of a majority, agreement on one token, renewal by a majority, restarted
// nodes, and progress.
import type { Mutation } from '../mutations.js'

const VOTE_FILE = 'stores/quorum/leases/vote.js'

export const quorumMutations: readonly Mutation[] = [
  {
    name: 'half-is-a-majority',
    guard: 'two of four nodes are not a majority',
    file: VOTE_FILE,
    find: 'Math.floor(nodeCount / 2) + 1',
    replace: 'Math.ceil(nodeCount / 2)',
    scenario: 'quorum-even',
    seeds: 30,
    expects: ['G1', 'G5'],
  },
  {
    name: 'no-write-back',
    guard: 'a token is granted only when a majority has returned that same token',
    file: VOTE_FILE,
    find: "return { is: 'raise', token: highestToken };",
    replace:
      "return { is: 'granted', token: Math.min(...votes.flatMap((one) => (one.is === 'granted' ? [one.granted.token] : []))) };",
    scenario: 'quorum',
    seeds: 60,
    expects: ['G2', 'G7'],
  },
  {
    name: 'one-node-renews',
    guard: 'a renewal succeeds only when a majority has renewed',
    file: VOTE_FILE,
    find: 'if (renewedTtlsMs.length >= majority)',
    replace: 'if (renewedTtlsMs.length >= 1)',
    scenario: 'quorum',
    seeds: 30,
    expects: ['G1', 'G5'],
  },
  {
    name: 'forgetful-node-votes',
    guard: 'a node that may have forgotten a lease has no vote',
    file: 'stores/quorum/leases/quorum.js',
    find: 'return uptimeMs >= waitAfterLossMs ? undefined : uptimeMs;',
    replace: 'return undefined;',
    scenario: 'quorum-loss',
    seeds: 60,
    expects: ['G1', 'G5'],
  },
  {
    name: 'withdrawn-vote-counts',
    guard: 'a node on which the claim is being withdrawn has no vote for it',
    file: 'stores/quorum/leases/withdrawals.js',
    find: 'return this.#pendingNodesByClaimId.get(claimId);',
    replace: 'return undefined;',
    scenario: 'quorum',
    seeds: 100,
    expects: ['G1', 'G5', 'G6'],
  },
  {
    name: 'votes-are-kept',
    guard: 'a claim that gets no majority is ended on every node that granted it or did not answer',
    file: 'stores/quorum/leases/vote-rollback.js',
    find: '!this.#hasNothingToUndo(index))',
    replace: 'false)',
    scenario: 'quorum',
    seeds: 200,
    expects: ['G6', 'G8'],
  },
  {
    name: 'split-waits-for-hung-node',
    guard: 'a split vote is resolved without waiting for a hung node',
    file: 'stores/quorum/leases/acquire.js',
    find: 'this.#breakTieEarly();',
    replace: ';',
    scenario: 'quorum-minority',
    seeds: 30,
    expects: ['G8'],
  },
  {
    name: 'refusal-ignores-pending-votes',
    guard: 'a refusal waits for the pending votes, unless another claim shows a majority',
    file: VOTE_FILE,
    find: '&& !isHeldByAnother(votes, majority);\n        return mustWait',
    replace: '&& refusalCount < blockingCount;\n        return mustWait',
    scenario: 'quorum-split',
    seeds: 100,
    expects: ['G8'],
  },
]
