// Derives the capabilities of a quorum from those of its nodes. A quorum mostly promises only what its weakest node
// does. But if it has a node to spare, it also survives that node's failover.
import type { StoreCapabilities } from '../../../protocol/contract.js'
import { majorityOf } from './vote.js'

const intersectAndAdd = <T extends string>(lists: readonly (readonly T[])[], extra: readonly T[]): T[] => {
  const intersection = (lists[0] ?? []).filter((value) => lists.every((list) => list.includes(value)))
  return [...new Set([...intersection, ...extra])]
}

function bestWakeUpOfMajority(nodes: readonly StoreCapabilities[], majority: number): StoreCapabilities['wakeUp'] {
  const countByWakeUp = (kinds: StoreCapabilities['wakeUp'][]) =>
    nodes.filter(({ wakeUp }) => kinds.includes(wakeUp)).length
  if (countByWakeUp(['push']) >= majority) return 'push'
  if (countByWakeUp(['push', 'look']) >= majority) return 'look'
  return 'poll'
}

export function quorumCapabilities(nodes: readonly StoreCapabilities[]): StoreCapabilities {
  const clocks = new Set(nodes.map(({ clock }) => clock))
  const [firstClock = 'server'] = clocks
  const majority = majorityOf(nodes.length)
  const hasSpareNode = majority < nodes.length

  return {
    clock: clocks.size === 1 ? firstClock : 'server',
    tokens: 'microseconds',
    holdSurvives: intersectAndAdd(
      nodes.map(({ holdSurvives }) => holdSurvives),
      hasSpareNode ? ['fail-over'] : [],
    ),
    // A client proposes each token from its own clock, and a node raises the proposal if the node knows a higher token.
    // After a majority has lost its data, those nodes accept any proposal. Tokens then rise only if the clients' clocks
    // agree. So the quorum never promises that tokens survive `data loss`.
    tokensSurvive: intersectAndAdd(
      nodes.map(({ tokensSurvive }) => tokensSurvive),
      hasSpareNode ? ['fail-over'] : [],
    ).filter((failure) => failure !== 'data loss'),
    ttlMsMin: Math.max(...nodes.map(({ ttlMsMin }) => ttlMsMin)),
    ttlMsGrain: Math.max(...nodes.map(({ ttlMsGrain }) => ttlMsGrain)),
    wakeUp: bestWakeUpOfMajority(nodes, majority),
    // Each node has its own queue, and the queues would disagree about the order of the waiters.
    fair: false,
    // Nodes cannot count holders together: with a limit of 2 on three nodes, three claims could each get a majority.
    limit: false,
    lastRenewal: nodes.every(({ lastRenewal }) => lastRenewal === true),
    tokenFloor: true,
    keyBytesMax: Math.min(...nodes.map(({ keyBytesMax }) => keyBytesMax)),
  }
}
