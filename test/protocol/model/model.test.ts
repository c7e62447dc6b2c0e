// Checks the protocol exhaustively for a few clients. With all guards on, no violation is reachable. With any one guard
// off, a violation is.
import { afterAll, describe, expect, it } from 'vitest'
import { type ExplorationResult, explore } from './explorer.js'
import { GUARDS, type Guard, type Rule, type Scope } from './guards.js'
import { createLeaseModel } from './lease-model.js'
import { createQueueModel, type QueueGuards, type QueueRule, type QueueScope } from './queue-model.js'

let states = 0
let steps = 0
const counted = (explored: ExplorationResult): ExplorationResult => {
  states += explored.states
  steps += explored.steps
  return explored
}
afterAll(() => console.log(`model check: ${states} states, ${steps} steps`))

/** The results with all guards on, so that each scope is explored once. */
const sound = new Map<string, ExplorationResult>()
function whole(scope: Scope): ExplorationResult {
  const key = JSON.stringify(scope)
  const known = sound.get(key) ?? counted(explore(createLeaseModel(scope)))
  sound.set(key, known)
  return known
}

/** The counterexamples as text. */
const ways = ({ broken }: ExplorationResult) =>
  [...broken].map(([rule, { why, way }]) => [`${rule}: ${why}`, ...way].join('\n  '))

const once = { asks: 1 }
const exact = { ttl: 2, margin: 0, drift: false }
const writer = { asks: 1, writes: 1 }
const twoWriters = { ...exact, clients: [writer, writer] }
const scopes: Record<string, Scope> = {
  'two clients, one repeats': { ...exact, clients: [{ asks: 1, repeats: 1 }, once] },
  'a repeat and a renewal': { ...exact, clients: [{ asks: 1, repeats: 1, renewals: 1 }, once] },
  'a handover and a repeat': { ...exact, clients: [{ asks: 1, repeats: 1, handovers: 1 }, once] },
  'a local handover': { ...exact, clients: [{ asks: 1, localHandovers: 1 }, once] },
  'a local handover and a renewal': { ...exact, clients: [{ asks: 1, localHandovers: 1, renewals: 1 }, once] },
  'a local handover while an operator revokes': {
    ...exact,
    clients: [{ asks: 1, localHandovers: 1 }, once],
    revocations: 1,
  },
  'clocks that drift within the margin': { ttl: 3, margin: 1, drift: true, clients: [once, once] },
  'a margin and a renewal': { ttl: 3, margin: 1, drift: false, clients: [{ asks: 1, renewals: 1 }, once] },
  'three clients': { ...exact, clients: [once, once, once] },
  'an operator revokes': { ...exact, clients: [{ asks: 1, renewals: 1 }, once], revocations: 1 },
  'the store forgets the record': { ...exact, clients: [{ asks: 1, repeats: 1 }, once], prunings: 1 },
  'writes after the last check': twoWriters,
}

describe('leases', () => {
  for (const [name, scope] of Object.entries(scopes))
    it(`${name}: no invariant is violated`, () => {
      expect(ways(whole(scope))).toEqual([])
    })

  it('duplicated requests can leave an orphaned lease, but never cause two holders', () => {
    const { broken } = counted(
      explore(createLeaseModel({ ...exact, clients: [{ asks: 1, renewals: 1 }, once], duplicates: 1 })),
    )
    expect([...broken.keys()].sort()).toEqual(['ended holds again', 'orphaned lease'])
  })

  const controls: Record<Guard, [scope: Scope, breaks: Rule]> = {
    rememberWithdrawn: [{ ...exact, clients: [{ asks: 1, repeats: 1 }, once] }, 'orphaned lease'],
    rememberReleased: [{ ...exact, clients: [once], duplicates: 1 }, 'ended holds again'],
    repeatExtends: [{ ...exact, clients: [{ asks: 1, repeats: 1 }, once] }, 'two holders'],
    deadlineFromSend: [{ ...exact, clients: [once, once] }, 'two holders'],
    margin: [{ ttl: 3, margin: 1, drift: true, clients: [once, once] }, 'two holders'],
    withdrawGivenUp: [{ ...exact, clients: [once] }, 'orphaned lease'],
    withdrawLateGrant: [{ ...exact, clients: [{ asks: 1, repeats: 1 }, once] }, 'orphaned lease'],
    withdrawOverdue: [{ ...exact, clients: [{ asks: 1, renewals: 1 }] }, 'orphaned lease'],
    withdrawReportedLost: [{ ...exact, clients: [{ asks: 1, repeats: 1, renewals: 1 }] }, 'orphaned lease'],
    withdrawPredecessor: [{ ...exact, clients: [{ asks: 1, handovers: 1 }] }, 'orphaned lease'],
    handoverWaits: [{ ...exact, clients: [{ asks: 1, repeats: 1, handovers: 1 }] }, 'ended holds again'],
    tokenIsReserved: [{ ...exact, clients: [{ asks: 1, localHandovers: 1 }, once] }, 'token'],
    handoverKeepsDeadline: [{ ...exact, clients: [{ asks: 1, localHandovers: 1 }, once] }, 'held only by the client'],
    withdrawBoth: [{ ...exact, clients: [{ asks: 1, localHandovers: 1 }, once] }, 'orphaned lease'],
    releaseChecksFirst: [{ ...exact, clients: [{ asks: 1, repeats: 1 }] }, 'orphaned lease'],
    windDown: [{ ttl: 3, margin: 1, drift: false, clients: [{ asks: 1, renewals: 1 }, once] }, 'overtaken'],
    expiryIsFinal: [{ ...exact, clients: [{ asks: 1, renewals: 1 }] }, 'revived'],
    expiredGetsNewToken: [{ ...exact, clients: [{ asks: 1, repeats: 1 }] }, 'revived'],
    tokensOutlivePruning: [{ ...exact, clients: [once, once], prunings: 1 }, 'token'],
    pruningWaits: [{ ...exact, clients: [{ asks: 1, repeats: 1 }], prunings: 1 }, 'ended holds again'],
    fenced: [twoWriters, 'fence'],
    fenceIsAtomic: [twoWriters, 'fence'],
    revokeLetsRun: [{ ...exact, clients: [once, once], revocations: 1 }, 'two holders'],
  }
  for (const [guard, [scope, breaks]] of Object.entries(controls) as [Guard, [Scope, Rule]][])
    it(`control: without "${GUARDS[guard]}" the rule "${breaks}" breaks`, () => {
      const rule = [breaks]
      expect([...whole(scope).broken.keys()]).not.toContain(breaks)
      expect([...counted(explore(createLeaseModel(scope, [guard]), { until: rule })).broken.keys()]).toContain(breaks)
    })
})

describe('the fair queue', () => {
  const three: QueueScope = { waiters: 3, ttl: 2, poll: 2, asksAfter: 1, deaths: 1, giveUps: 1 }
  const four: QueueScope = { ...three, waiters: 4, giveUps: 0 }
  const slow: QueueScope = { ...three, poll: 3 }

  for (const [name, scope] of Object.entries({ three, four, slow, deadly: { ...three, deaths: 2, giveUps: 0 } }))
    it(`${name}: first come first served, no turn lost, a dead head costs its reservation, no claim is queued twice`, () => {
      expect(ways(counted(explore(createQueueModel(scope))))).toEqual([])
    })

  const controls: [what: string, scope: QueueScope, guards: QueueGuards, breaks: QueueRule][] = [
    ['a waiter polls sooner than it has announced', { ...three, asksAfter: three.poll }, {}, 'turn lost'],
    ['a reservation ends', slow, { reservationEnds: false }, 'idle'],
    ['a claim joins once', three, { joinsOnce: false }, 'twice'],
    ['a new waiter joins the end of the queue', three, { inOrder: false }, 'turn lost'],
    ['a free key is kept for the head', three, { turnIsKept: false }, 'overtaken'],
  ]
  for (const [what, scope, guards, breaks] of controls)
    it(`control: without "${what}" the rule "${breaks}" breaks`, () => {
      expect([...counted(explore(createQueueModel(scope, guards), { until: [breaks] })).broken.keys()]).toContain(
        breaks,
      )
    })
})
