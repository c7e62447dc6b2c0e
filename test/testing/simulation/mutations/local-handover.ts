// The guards of local handovers, in which a key changes hands before the store knows.
import type { Mutation } from '../mutations.js'

export const localHandoverMutations: readonly Mutation[] = [
  {
    name: 'handover-token-issued-again',
    guard: 'the token after each grant is reserved for a local handover',
    file: 'protocol/state.js',
    find: 'rules.nextToken(previous + reservedTokens, floor, nowMs)',
    replace: 'rules.nextToken(previous, floor, nowMs)',
    scenario: 'succession',
    seeds: 100,
    expects: ['G2', 'G7'],
  },
  {
    name: 'previous-claim-not-withdrawn-at-release',
    guard: 'releasing a lease whose handover is unconfirmed withdraws both claims',
    file: 'locks/local-handover.js',
    find: 'this.withdraw();',
    replace: 'this.#unconfirmedHandover = undefined; this.withdraw();',
    scenario: 'succession',
    seeds: 300,
    expects: ['G6'],
  },
]
