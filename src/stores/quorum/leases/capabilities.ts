// Derives the capabilities of a quorum from those of its nodes, and from their number.
import type { StoreCapabilities } from '../../../protocol/contract.js'
import { majorityOf } from './vote.js'

/** Returns the values that occur in every list, plus `extra`. */
const common = <T extends string>(lists: readonly (readonly T[])[], extra: readonly T[]): T[] => {
  const shared = (lists[0] ?? []).filter((one) => lists.every((list) => list.includes(one)))
  return [...new Set([...shared, ...extra])]
}

export function quorumCapabilities(nodes: readonly StoreCapabilities[]): StoreCapabilities {
  const clocks = new Set(nodes.map(({ clock }) => clock))
  const [only = 'server'] = clocks
  const wakeUps = (kind: StoreCapabilities['wakeUp'][]) => nodes.filter(({ wakeUp }) => kind.includes(wakeUp)).length
  const majority = majorityOf(nodes.length)
  const mayLoseOne = majority < nodes.length
  return {
    clock: clocks.size === 1 ? only : 'server',
    tokens: 'microseconds',
    holdSurvives: common(
      nodes.map(({ holdSurvives }) => holdSurvives),
      mayLoseOne ? ['fail-over'] : [],
    ),
    // A client proposes each token from its own clock, and a node raises the proposal if the node knows a higher token.
    // After a majority has lost its data, those nodes accept any proposal. Tokens then rise only if the clients' clocks
    // agree. So the quorum never promises that tokens survive `data loss`.
    tokensSurvive: common(
      nodes.map(({ tokensSurvive }) => tokensSurvive),
      mayLoseOne ? ['fail-over'] : [],
    ).filter((what) => what !== 'data loss'),
    ttlMsMin: Math.max(...nodes.map(({ ttlMsMin }) => ttlMsMin)),
    ttlMsGrain: Math.max(...nodes.map(({ ttlMsGrain }) => ttlMsGrain)),
    wakeUp: wakeUps(['push']) >= majority ? 'push' : wakeUps(['push', 'look']) >= majority ? 'look' : 'poll',
    // Each node has its own queue, and the queues would disagree about the order of the waiters.
    fair: false,
    // Nodes cannot count holders together: with a limit of 2 on three nodes, three claims could each get a majority.
    limit: false,
    lastRenewal: nodes.every(({ lastRenewal }) => lastRenewal === true),
    tokenFloor: true,
    keyBytesMax: Math.min(...nodes.map(({ keyBytesMax }) => keyBytesMax)),
  }
}
