// Checks every interleaving of small quorums, and that each guard is needed. A failing test prints the steps that broke
// the rule.
import { describe, expect, it } from 'vitest'
import { explore } from '../../../protocol/model/explorer.js'
import { createQuorumModel } from './model.js'
import { GUARDS, type Guard, type Rule, type Scope } from './state.js'

const two: Scope = { nodes: 3, ttl: 2, clients: [{ asks: 1 }, { asks: 1 }] }
const twice: Scope = { ...two, ttl: 1, clients: [{ asks: 1, repeats: 1 }, { asks: 1 }] }
const loss: Scope = { nodes: 3, ttl: 2, losses: 1, patient: true, clients: [{ asks: 1, renewals: 1 }, { asks: 1 }] }
/** Two nodes lose their data at once, which exceeds the guarantee. A holder that learns of it must still stop. */
const twoLosses: Scope = { ...loss, ttl: 1, losses: 2, settled: true, clocks: true }
const unequal: Scope = { ...two, tokens: [0, 3, 1], clients: [{ asks: 1 }, { asks: 1 }] }
/** One node, and a claim that asks three times while its withdrawal is delayed. */
const again: Scope = {
  nodes: 1,
  ttl: 2,
  lateEnds: true,
  clients: [{ asks: 1, repeats: 2 }, { asks: 2 }],
}
const ends: Scope = {
  nodes: 2,
  ttl: 1,
  lateEnds: true,
  lateReplies: true,
  clients: [{ asks: 1, repeats: 1 }, { asks: 1 }],
}

/** Three clients call `tryHold` at once, with equal tokens. */
const split: Scope = {
  nodes: 3,
  ttl: 1,
  responsive: true,
  patient: true,
  lateReplies: true,
  clients: [{ asks: 1 }, { asks: 1 }, { asks: 1 }],
}
/** Two clients split two nodes, and ask anew while their withdrawals are delayed. */
const splitAgain: Scope = {
  ...split,
  nodes: 2,
  lateEnds: true,
  clients: [
    { asks: 2, repeats: 1 },
    { asks: 2, repeats: 1 },
  ],
}

const lossWithClocks: Scope = { ...loss, clocks: true }
const asksTwice: Scope = { ...two, clients: [{ asks: 2 }, { asks: 1 }] }
/** Only the soak explores the two largest scopes in full. */
const isInThisRun = ([, scope]: readonly unknown[]) =>
  (scope !== lossWithClocks && scope !== asksTwice) || process.env.HOLDFAST_SOAK === '1'

const holds: [string, Scope, Rule[]?][] = [
  ['requests late, lost and in any order; two clients, one asks twice', asksTwice],
  ['replies late as well', { ...two, lateReplies: true }],
  ['a claim that asks again', twice],
  ['withdrawals and releases late as well, two nodes', ends],
  [
    'renewal, and healing of a node that the acquire never reached',
    { ...two, clients: [{ asks: 1, renewals: 1 }, { asks: 1 }] },
  ],
  ['nodes that know different tokens', unequal],
  ['a withdrawal that is late for a claim that asks again', again],
  ['two nodes', { ...two, nodes: 2, lateReplies: true }],
  ['four nodes', { ...two, nodes: 4, ttl: 1 }],
  ['all nodes respond to three clients that ask at once', split],
  ['all nodes respond to two clients that ask again after a split vote', splitAgain],
  ['one node loses its data, and ballots rise like clocks', lossWithClocks],
]

const breaks: [Guard | string, Scope, Guard[], Rule][] = [
  ['remembersEnded', two, ['remembersEnded'], 'orphaned lease'],
  ['withdraws', two, ['withdraws'], 'orphaned lease'],
  ['undoesLateVotes', { ...two, clients: [{ asks: 2 }, { asks: 1 }] }, ['undoesLateVotes'], 'orphaned lease'],
  ['comparesTheDeadline', two, ['comparesTheDeadline'], 'token'],
  ['writesBack', unequal, ['writesBack'], 'token'],
  ['undoesVotes', two, ['undoesVotes'], 'orphaned lease'],
  ['undoesStrayVotes', ends, ['undoesStrayVotes'], 'orphaned lease'],
  ['endingHasNoVote', again, ['endingHasNoVote'], 'two holders'],
  ['withdrawsInFlight', twice, ['withdrawsInFlight'], 'orphaned lease'],
  ['releaseWaitsForAcquire', two, ['releaseWaitsForAcquire'], 'orphaned lease'],
  ['neverRevives', twoLosses, ['waitsAfterLoss', 'neverRevives'], 'revived'],
  ['silentInRenewals', lossWithClocks, ['silentInRenewals'], 'two holders'],
  ['waitsAfterLoss', loss, ['waitsAfterLoss'], 'two holders'],
  ['waitsForPendingVotes', split, ['waitsForPendingVotes'], 'all refused'],
  ['comparesHolders', split, ['comparesHolders'], 'all refused'],
  ['waitsForUndoing', splitAgain, ['waitsForUndoing'], 'all refused'],
  ['a majority of 2 of 4', { ...two, nodes: 4, majority: 2 }, [], 'two holders'],
  ['a majority of 1 of 2', { ...two, nodes: 2, majority: 1 }, [], 'two holders'],
  ['ballots that do not rise, and a loss of data', loss, [], 'token'],
]

describe('a quorum in small scope', () => {
  it.each(holds.filter(isInThisRun))('holds: %s', (name, scope, allowed = []) => {
    const { states, steps, depth, broken } = explore(createQuorumModel(scope))
    console.log(`${name}: ${states} states, ${steps} steps, ${depth} deep`)
    expect([...broken].filter(([rule]) => !allowed.includes(rule as Rule))).toEqual([])
  })

  it('after two nodes have lost their data, a lease that was reported lost is not revived', () => {
    const { states, broken } = explore(createQuorumModel(twoLosses, ['waitsAfterLoss']))
    console.log(`two losses: ${states} states`)
    expect(broken.get('revived')).toBeUndefined()
    expect(broken.has('two holders')).toBe(true) // no quorum can prevent this
  })

  it.each(breaks.filter(isInThisRun))('breaks without: %s', (_, scope, off, rule) => {
    const { broken } = explore(createQuorumModel(scope, off), { until: [rule] })
    expect([...broken.keys()]).toContain(rule)
  })

  it('every guard has a case that fails without it', () => {
    const tried = new Set(breaks.flatMap(([, , off]) => off))
    expect(Object.keys(GUARDS).filter((guard) => !tried.has(guard as Guard))).toEqual([])
  })
})
