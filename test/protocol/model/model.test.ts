// Model-checks the lease protocol and its queue exhaustively, for a few clients. With all guards on, no violation is
// reachable. Each negative control switches one guard off, and expects the model to find a violation.
import { afterAll, describe, expect, it } from 'vitest'
import { type ExplorationResult, explore } from './explorer.js'
import { GUARDS, type Guard, type Rule, type Scope } from './guards.js'
import { createLeaseModel } from './lease-model.js'
import { createQueueModel, type QueueGuards, type QueueRule, type QueueScope } from './queue-model.js'

let totalStates = 0
let totalSteps = 0
const addToTotals = (result: ExplorationResult): ExplorationResult => {
  totalStates += result.states
  totalSteps += result.steps
  return result
}

afterAll(() => console.log(`model check: ${totalStates} states, ${totalSteps} steps`))

/** The results with all guards on, so that each scope is explored once. */
const resultsByScope = new Map<string, ExplorationResult>()

function exploreWithAllGuards(scope: Scope): ExplorationResult {
  const key = JSON.stringify(scope)
  const result = resultsByScope.get(key) ?? addToTotals(explore(createLeaseModel(scope)))
  resultsByScope.set(key, result)
  return result
}

/** Formats each violation with the actions that lead to it, so that a failure shows them. */
const counterexamples = ({ broken }: ExplorationResult) =>
  [...broken].map(([rule, { why, trace }]) => [`${rule}: ${why}`, ...trace].join('\n  '))

// A scope bounds an exploration: see `Scope` in guards.ts. Each entry of `clients` lists the steps of one client.
const acquiresOnce = { acquires: 1 }
const exactClocks = { ttl: 2, margin: 0, drift: false }
const writer = { acquires: 1, writes: 1 }
const twoWriters = { ...exactClocks, clients: [writer, writer] }
const scopes: Record<string, Scope> = {
  'two clients, one of which repeats its acquire': {
    ...exactClocks,
    clients: [{ acquires: 1, repeats: 1 }, acquiresOnce],
  },
  'a repeat and a renewal': { ...exactClocks, clients: [{ acquires: 1, repeats: 1, renewals: 1 }, acquiresOnce] },
  'a handover and a repeat': { ...exactClocks, clients: [{ acquires: 1, repeats: 1, handovers: 1 }, acquiresOnce] },
  'a local handover': { ...exactClocks, clients: [{ acquires: 1, localHandovers: 1 }, acquiresOnce] },
  'a local handover and a renewal': {
    ...exactClocks,
    clients: [{ acquires: 1, localHandovers: 1, renewals: 1 }, acquiresOnce],
  },
  'a local handover while an operator revokes': {
    ...exactClocks,
    clients: [{ acquires: 1, localHandovers: 1 }, acquiresOnce],
    revocations: 1,
  },
  'clocks that drift within the margin': { ttl: 3, margin: 1, drift: true, clients: [acquiresOnce, acquiresOnce] },
  'a margin and a renewal': { ttl: 3, margin: 1, drift: false, clients: [{ acquires: 1, renewals: 1 }, acquiresOnce] },
  'three clients': { ...exactClocks, clients: [acquiresOnce, acquiresOnce, acquiresOnce] },
  'an operator revokes': { ...exactClocks, clients: [{ acquires: 1, renewals: 1 }, acquiresOnce], revocations: 1 },
  'the store prunes the record': { ...exactClocks, clients: [{ acquires: 1, repeats: 1 }, acquiresOnce], prunings: 1 },
  'fenced writes that may arrive after the lease is lost': twoWriters,
}

describe('leases', () => {
  for (const [name, scope] of Object.entries(scopes))
    it(`${name}: no invariant is violated`, () => {
      expect(counterexamples(exploreWithAllGuards(scope))).toEqual([])
    })

  it('duplicated requests can leave an orphaned lease, but never cause two holders', () => {
    const scope = { ...exactClocks, clients: [{ acquires: 1, renewals: 1 }, acquiresOnce], duplicates: 1 }

    const { broken } = addToTotals(explore(createLeaseModel(scope)))

    expect([...broken.keys()].sort()).toEqual(['ended holds again', 'orphaned lease'])
  })

  const negativeControls: Record<Guard, [scope: Scope, violatedRule: Rule]> = {
    rememberWithdrawn: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1 }, acquiresOnce] }, 'orphaned lease'],
    rememberReleased: [{ ...exactClocks, clients: [acquiresOnce], duplicates: 1 }, 'ended holds again'],
    repeatExtends: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1 }, acquiresOnce] }, 'two holders'],
    deadlineFromSend: [{ ...exactClocks, clients: [acquiresOnce, acquiresOnce] }, 'two holders'],
    margin: [{ ttl: 3, margin: 1, drift: true, clients: [acquiresOnce, acquiresOnce] }, 'two holders'],
    withdrawGivenUp: [{ ...exactClocks, clients: [acquiresOnce] }, 'orphaned lease'],
    withdrawLateGrant: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1 }, acquiresOnce] }, 'orphaned lease'],
    withdrawOverdue: [{ ...exactClocks, clients: [{ acquires: 1, renewals: 1 }] }, 'orphaned lease'],
    withdrawReportedLost: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1, renewals: 1 }] }, 'orphaned lease'],
    withdrawPredecessor: [{ ...exactClocks, clients: [{ acquires: 1, handovers: 1 }] }, 'orphaned lease'],
    handoverWaits: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1, handovers: 1 }] }, 'ended holds again'],
    tokenIsReserved: [{ ...exactClocks, clients: [{ acquires: 1, localHandovers: 1 }, acquiresOnce] }, 'token'],
    handoverKeepsDeadline: [
      { ...exactClocks, clients: [{ acquires: 1, localHandovers: 1 }, acquiresOnce] },
      'held only by the client',
    ],
    withdrawBoth: [{ ...exactClocks, clients: [{ acquires: 1, localHandovers: 1 }, acquiresOnce] }, 'orphaned lease'],
    releaseChecksFirst: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1 }] }, 'orphaned lease'],
    windDown: [{ ttl: 3, margin: 1, drift: false, clients: [{ acquires: 1, renewals: 1 }, acquiresOnce] }, 'overtaken'],
    expiryIsFinal: [{ ...exactClocks, clients: [{ acquires: 1, renewals: 1 }] }, 'revived'],
    expiredGetsNewToken: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1 }] }, 'revived'],
    tokensOutlivePruning: [{ ...exactClocks, clients: [acquiresOnce, acquiresOnce], prunings: 1 }, 'token'],
    pruningWaits: [{ ...exactClocks, clients: [{ acquires: 1, repeats: 1 }], prunings: 1 }, 'ended holds again'],
    fenced: [twoWriters, 'fence'],
    fenceIsAtomic: [twoWriters, 'fence'],
    revokeLetsRun: [{ ...exactClocks, clients: [acquiresOnce, acquiresOnce], revocations: 1 }, 'two holders'],
  }

  for (const [guard, [scope, rule]] of Object.entries(negativeControls) as [Guard, [Scope, Rule]][])
    it(`negative control: without the guard "${GUARDS[guard]}", the model finds the violation "${rule}"`, () => {
      const withGuard = exploreWithAllGuards(scope)
      expect([...withGuard.broken.keys()]).not.toContain(rule)

      const withoutGuard = addToTotals(explore(createLeaseModel(scope, [guard]), { until: [rule] }))
      expect([...withoutGuard.broken.keys()]).toContain(rule)
    })
})

describe('the fair queue', () => {
  const threeWaiters: QueueScope = { waiters: 3, ttl: 2, announcedPoll: 2, pollsAfter: 1, crashes: 1, giveUps: 1 }
  const longReservation: QueueScope = { ...threeWaiters, announcedPoll: 3 }
  const queueScopes: Record<string, QueueScope> = {
    'three waiters': threeWaiters,
    'four waiters': { ...threeWaiters, waiters: 4, giveUps: 0 },
    'a long reservation': longReservation,
    'two crashes': { ...threeWaiters, crashes: 2, giveUps: 0 },
  }

  for (const [name, scope] of Object.entries(queueScopes))
    it(`${name}: waiters are queued once and served in order, and a crash delays them by one reservation`, () => {
      const result = addToTotals(explore(createQueueModel(scope)))

      expect(counterexamples(result)).toEqual([])
    })

  const latePolls: QueueScope = { ...threeWaiters, pollsAfter: threeWaiters.announcedPoll }
  const negativeControls: [guardDescription: string, scope: QueueScope, guards: QueueGuards, rule: QueueRule][] = [
    ['a waiter polls sooner than it has announced', latePolls, {}, 'turn lost'],
    ['a reservation ends', longReservation, { reservationEnds: false }, 'idle'],
    ['a claim joins once', threeWaiters, { joinsOnce: false }, 'twice'],
    ['a new waiter joins the end of the queue', threeWaiters, { inOrder: false }, 'turn lost'],
    ['a free key is reserved for the first waiter', threeWaiters, { reservesForHead: false }, 'overtaken'],
  ]

  for (const [guardDescription, scope, guards, rule] of negativeControls)
    it(`negative control: without the guard "${guardDescription}", the model finds the violation "${rule}"`, () => {
      const { broken } = addToTotals(explore(createQueueModel(scope, guards), { until: [rule] }))

      expect([...broken.keys()]).toContain(rule)
    })
})
