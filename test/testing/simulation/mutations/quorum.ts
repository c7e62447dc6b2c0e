// Mutations of the quorum: its majority, its agreement on one token, renewal by a majority, restarted nodes and progress.
import type { Mutation } from '../mutations.js'

const vote = 'stores/quorum/leases/vote.js'

export const quorum: readonly Mutation[] = [
  {
    name: 'half-is-a-majority',
    guard: 'two of four nodes are no majority',
    file: vote,
    find: 'Math.floor(nodes / 2) + 1',
    replace: 'Math.ceil(nodes / 2)',
    scenario: 'quorum-even',
    seeds: 30,
    expects: ['G1', 'G5'],
  },
  {
    name: 'no-write-back',
    guard: 'a token counts only when a majority has answered that very one',
    file: vote,
    find: "return { is: 'raise', token: greatest };",
    replace:
      "return { is: 'granted', token: Math.min(...votes.flatMap((one) => (one.is === 'granted' ? [one.granted.token] : []))) };",
    scenario: 'quorum',
    seeds: 60,
    expects: ['G2', 'G7'],
  },
  {
    name: 'one-node-renews',
    guard: 'a renewal counts when a majority has renewed',
    file: vote,
    find: 'if (ttls.length >= majority)',
    replace: 'if (ttls.length >= 1)',
    scenario: 'quorum',
    seeds: 30,
    expects: ['G1', 'G5'],
  },
  {
    name: 'forgetful-node-votes',
    guard: 'a node that may have forgotten a lease has no vote',
    file: 'stores/quorum/leases/quorum.js',
    find: 'return keptForMs >= waitAfterLossMs ? undefined : keptForMs;',
    replace: 'return undefined;',
    scenario: 'quorum-loss',
    seeds: 60,
    expects: ['G1', 'G5'],
  },
  {
    name: 'withdrawn-vote-counts',
    guard: 'a node on which the claim is being withdrawn has no vote for it',
    file: 'stores/quorum/leases/withdrawals.js',
    find: 'return this.#open.get(id);',
    replace: 'return undefined;',
    scenario: 'quorum',
    seeds: 100,
    expects: ['G1', 'G5', 'G6'],
  },
  {
    name: 'votes-are-kept',
    guard: 'a claim that gets no majority is ended on every node that granted it or did not answer',
    file: 'stores/quorum/leases/undo.js',
    find: '!this.#hasRefused(index))',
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
]
