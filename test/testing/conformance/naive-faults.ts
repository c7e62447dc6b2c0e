// Deliberate faults that the conformance suite must catch. Each replaces a small part of the correct protocol, except
// for two typical home-made locks that have many faults. `naiveFaults` also collects the faults of the other files.
import * as protocol from '../../../src/protocol/protocol.js'
import { limitFaults } from './naive-limit.js'
import { queueFaults } from './naive-queue.js'
import { recordFaults } from './naive-records.js'
import { requestFaults } from './naive-requests.js'
import {
  afterAcquire,
  forgetEnded,
  isHeld,
  isRepeat,
  likePrefixToRegExp,
  lostTransition,
  onLocalHandover,
  onRepeatedAcquire,
  regrantUntil,
  releasedTransition,
  releasesAnyClaim,
  renewsAnyClaim,
  renewsUntil,
  resetsTokenWhenFree,
  withdrawsLikeRelease,
  withdrawsNothing,
  withoutHolder,
  withoutOptions,
} from './naive-steps.js'
import { correctBehaviour, type StoreBehaviour } from './naive-store.js'

/** The overrides of each faulty store, by a name that says what the store does wrong. */
export const naiveFaults: Record<string, Partial<StoreBehaviour>> = {
  // Typical home-made locks, each with many faults. naive.test.ts recognizes them by the prefix "a typical".
  'a typical home-made Redis lock': {
    readsThenWrites: true,
    read: (state, nowMs) => (isHeld(state, nowMs) ? state : { ...protocol.emptyKeyState(), changes: state.changes }),
    acquire(state, request, nowMs, rules) {
      if (!isHeld(state, nowMs)) return protocol.acquire(forgetEnded(state), withoutOptions(request), nowMs, rules)
      return {
        state,
        answer: protocol.acquire(state, { ...withoutOptions(request), claim: 'another' }, nowMs, rules).answer as never,
      }
    },
    renew: renewsAnyClaim,
    release: releasesAnyClaim,
    withdraw: (state) => ({ state: withoutHolder(state), answer: undefined }),
    revoke: (state, _, nowMs) => ({ state: withoutHolder(state), answer: isHeld(state, nowMs) }),
    wakesAtStart: false,
  },
  'a typical home-made SQL lock': {
    readsThenWrites: true,
    storedName: (key) => key.toLowerCase().trimEnd().slice(0, 255),
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(forgetEnded(state), withoutOptions(request), nowMs, rules),
    renew: (state, lease, nowMs) =>
      state.claim === lease.claim ? renewsAnyClaim(state, lease, nowMs) : lostTransition(state),
    release: (state, claim) =>
      state.claim === claim ? releasedTransition({ ...withoutHolder(state), token: 0 }) : lostTransition(state),
    withdraw: withdrawsNothing,
    revoke: (state) => ({ state: withoutHolder(state), answer: state.claim !== '' }),
    record: (key, state, nowMs) => protocol.record(key, { ...state, expiresMs: nowMs + state.ttlMs }, nowMs),
    matchesPrefix: (prefix, key) => likePrefixToRegExp(prefix).test(key),
  },

  // Exclusion
  'reads and writes in two steps': { readsThenWrites: true },
  'does not share its data between processes': { shared: false },
  'accepts a prefix of the claim in a renewal': {
    renew: (state, lease, nowMs) =>
      protocol.renew(state, state.claim.startsWith(lease.claim) ? { ...lease, claim: state.claim } : lease, nowMs),
  },
  'compares holder names instead of claims': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(
        state,
        request.holder === state.holder ? { ...request, claim: state.claim } : request,
        nowMs,
        rules,
      ),
  },
  'ignores the case of the claim in a release': {
    release: (state, claim, nowMs) =>
      protocol.release(state, claim.toLowerCase() === state.claim.toLowerCase() ? state.claim : claim, nowMs),
  },

  // Tokens
  'restarts tokens at 1 when the key is free': { read: resetsTokenWhenFree },
  'forgets the token of a key that it prunes': { tokenAfterPruning: () => 0 },
  'compares tokens as strings': {
    nextToken: (previous, floor) =>
      String(previous + 1) > String(previous - 1) ? Math.max(previous + 1, floor) : previous - 1,
  },
  'increments the token at every renewal': {
    renew: (state, lease, nowMs) => {
      const transition = protocol.renew(state, lease, nowMs)
      return transition.answer.is === 'lost'
        ? transition
        : { ...transition, state: { ...transition.state, token: state.token + 1 } }
    },
  },
  'increments the token at every acquire, even a refused one': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire({ ...state, token: state.token + 1 }, request, nowMs, rules),
  },
  'ignores tokenFloor': {
    acquire: (state, { tokenFloor: _, ...request }, nowMs, rules) => protocol.acquire(state, request, nowMs, rules),
  },
  'ignores tokenFloor in a repeated acquire': {
    acquire: onRepeatedAcquire((state, request, nowMs) => regrantUntil(state, request, nowMs + request.ttlMs)),
  },
  'uses tokenFloor as the token': {
    nextToken: (previous, floor) => (floor > 0 ? floor : previous + 1),
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(request.tokenFloor ? { ...state, token: request.tokenFloor } : state, request, nowMs, rules),
  },
  'caps the token at the largest safe integer instead of failing': {
    acquire(state, request, nowMs, rules) {
      try {
        return protocol.acquire(state, request, nowMs, rules)
      } catch {
        return protocol.acquire(state, request, nowMs, { ...rules, nextToken: () => Number.MAX_SAFE_INTEGER })
      }
    },
  },
  'returns tokens as strings': {
    answer: (value) => ('token' in value ? { ...value, token: String(value.token) } : value),
  },
  'returns values that JSON cannot represent': {
    answer: (value) => ('token' in value ? { ...value, granted: undefined } : value),
  },

  // Repeated acquires, as a client sends them after a lost response
  'refuses a repeated acquire': {
    acquire: onRepeatedAcquire((state, request, nowMs) => ({
      state,
      answer: {
        is: 'held',
        because: 'held',
        holder: request.holder,
        token: state.token,
        remainingMs: state.expiresMs - nowMs,
      },
    })),
  },
  'gives a new token to a repeated acquire': {
    acquire: (state, request, nowMs, rules) =>
      isRepeat(state, request.claim, nowMs)
        ? protocol.acquire(withoutHolder(state), request, nowMs, rules)
        : protocol.acquire(state, request, nowMs, rules),
  },
  'does not extend the lease at a repeated acquire': {
    acquire: onRepeatedAcquire((state, request) => regrantUntil(state, request, state.expiresMs)),
  },
  'adds up the TTLs of repeated acquires': {
    acquire: onRepeatedAcquire((state, request) => regrantUntil(state, request, state.expiresMs + request.ttlMs)),
  },
  'lets a repeated acquire shorten the lease': {
    acquire: onRepeatedAcquire((state, request, nowMs) => regrantUntil(state, request, nowMs + request.ttlMs)),
  },

  // Expiry
  'renews for any claim': { renew: renewsAnyClaim },
  'releases for any claim': { release: releasesAnyClaim },
  'lets an expired claim renew': {
    renew: (state, lease, nowMs) =>
      state.claim === lease.claim ? renewsAnyClaim(state, lease, nowMs) : protocol.renew(state, lease, nowMs),
  },
  'lets an expired claim release': {
    release: (state, claim, nowMs) =>
      state.claim === claim ? releasedTransition(withoutHolder(state)) : protocol.release(state, claim, nowMs),
  },
  'gives an expired claim its old token again': {
    acquire: (state, request, nowMs, rules) =>
      state.claim === request.claim && state.queue.length === 0
        ? regrantUntil(state, request, nowMs + request.ttlMs)
        : protocol.acquire(state, request, nowMs, rules),
  },
  'never extends a lease beyond its first expiry': { renew: renewsUntil((state) => state.grantedMs + state.ttlMs) },
  'adds up the TTLs of renewals': { renew: renewsUntil((state, ttlMs) => state.expiresMs + ttlMs) },
  'lets a renewal shorten the lease': { renew: renewsUntil((_, ttlMs, nowMs) => nowMs + ttlMs) },
  'reports a repeated release as lost': {
    release: (state, claim, nowMs) =>
      isHeld(state, nowMs) ? protocol.release(state, claim, nowMs) : lostTransition(state),
  },
  'fails a whole batch of renewals when one fails': {
    async renewMany(leases, renewOne) {
      const outcomes = await Promise.all(leases.map(renewOne))
      const failed = outcomes.find(({ is }) => is === 'lost')
      return failed === undefined ? outcomes : leases.map(() => failed)
    },
  },
  'gives all renewals of one key in a batch the same outcome': {
    async renewMany(leases, renewOne) {
      const byKey = new Map(await Promise.all(leases.map(async (lease) => [lease.key, await renewOne(lease)] as const)))
      return leases.map(({ key }) => byKey.get(key) ?? { is: 'unknown', cause: undefined })
    },
  },

  // The last renewal (`last`), which sets the expiry even if that shortens the lease
  'treats a last renewal like any other': {
    renew: (state, { last: _, ...lease }, nowMs) => protocol.renew(state, lease, nowMs),
  },
  'ends a lease at its last renewal': {
    renew(state, lease, nowMs) {
      const transition = protocol.renew(state, lease, nowMs)
      return lease.last === true && transition.answer.is === 'renewed'
        ? { ...transition, state: withoutHolder(transition.state) }
        : transition
    },
  },
  'accepts a last renewal from an expired claim': {
    renew: (state, lease, nowMs) =>
      lease.last === true && state.claim === lease.claim
        ? renewsAnyClaim(state, lease, nowMs)
        : protocol.renew(state, lease, nowMs),
  },

  // Local handovers, which a renewal with `succeeds` reports to the store
  'ignores local handovers': {
    renew: onLocalHandover((state, { claim, ttlMs }, nowMs) => protocol.renew(state, { claim, ttlMs }, nowMs)),
  },
  'reserves no token for a local handover': { reservesTokens: false },
  'keeps the token at a local handover': {
    renew: onLocalHandover((state, lease, nowMs) => {
      const transition = protocol.renew(state, lease, nowMs)
      return { ...transition, state: { ...transition.state, token: state.token } }
    }),
  },
  'accepts a local handover from any claim': {
    renew: onLocalHandover((state, { claim, ttlMs, succeeds }, nowMs) => ({
      state: { ...state, claim, token: succeeds?.token ?? 0, expiresMs: nowMs + ttlMs },
      answer: { is: 'renewed', ttlMs },
    })),
  },
  'counts a repeated local handover twice': {
    renew: onLocalHandover((state, lease, nowMs) =>
      state.claim === lease.claim && isHeld(state, nowMs)
        ? protocol.renew({ ...state, changes: state.changes + 1 }, lease, nowMs)
        : protocol.renew(state, lease, nowMs),
    ),
  },
  'accepts a local handover from an expired claim': {
    renew: onLocalHandover((state, lease, nowMs) =>
      state.claim === lease.succeeds?.claim
        ? protocol.renew({ ...state, expiresMs: nowMs + 1 }, lease, nowMs)
        : protocol.renew(state, lease, nowMs),
    ),
  },
  'accepts a local handover to a withdrawn claim': {
    renew: onLocalHandover((state, lease, nowMs) => protocol.renew(forgetEnded(state), lease, nowMs)),
  },
  'accepts a local handover from a revoked claim': {
    renew: onLocalHandover((state, lease, nowMs) => protocol.renew({ ...state, revoked: false }, lease, nowMs)),
  },
  'keeps the expiry at a local handover': {
    renew: onLocalHandover((state, lease, nowMs) => {
      const transition = protocol.renew(state, lease, nowMs)
      return { ...transition, state: { ...transition.state, expiresMs: state.expiresMs } }
    }),
  },
  'empties the queue at a local handover': {
    renew: onLocalHandover((state, lease, nowMs) => protocol.renew({ ...state, queue: [] }, lease, nowMs)),
  },

  // Withdrawal
  'ignores withdrawals': { withdraw: withdrawsNothing },
  'withdraws a claim only if it holds the key': { withdraw: withdrawsLikeRelease },
  'frees the key when any claim is withdrawn': {
    withdraw: (state, claim, nowMs, rules) => protocol.withdraw(withoutHolder(state), claim, nowMs, rules),
  },
  'remembers only the last withdrawn claim': {
    withdraw(state, claim, nowMs, rules) {
      const transition = protocol.withdraw(state, claim, nowMs, rules)
      return { ...transition, state: { ...transition.state, ended: transition.state.ended.slice(-1) } }
    },
  },
  'forgets withdrawn claims at the next grant': {
    acquire: afterAcquire((after, before) => (after.changes > before.changes ? { ...after, ended: [] } : after)),
  },
  'forgets withdrawn claims when it prunes': { isForgettable: (state, nowMs) => !isHeld(state, nowMs) },
  'remembers withdrawn claims for only a second': {
    read: (state, nowMs) => ({ ...state, lastEnded: '', ended: nowMs - state.grantedMs > 1_000 ? [] : state.ended }),
  },
  'remembers withdrawn claims for only a minute, however long the TTL is': {
    withdraw: (state, claim, nowMs, rules) => protocol.withdraw({ ...state, ttlMs: 0 }, claim, nowMs, rules),
  },
  'forgets released claims': {
    release: (state, claim, nowMs) => {
      const transition = protocol.release(state, claim, nowMs)
      return { ...transition, state: { ...transition.state, lastEnded: '' } }
    },
  },

  // Handovers, in which an acquire with `replaces` takes the key over from another claim
  'keeps the token at a handover': {
    acquire: afterAcquire((after, before, request, nowMs) =>
      request.replaces !== undefined && isRepeat(before, request.replaces, nowMs)
        ? { ...after, token: before.token }
        : after,
    ),
  },
  'ignores handovers': {
    acquire: (state, { replaces: _, ...request }, nowMs, rules) => protocol.acquire(state, request, nowMs, rules),
  },
  'hands over a key that a third claim holds': {
    acquire: (state, request, nowMs, rules) =>
      request.replaces === undefined
        ? protocol.acquire(state, request, nowMs, rules)
        : protocol.acquire(withoutHolder(state), { ...request, claim: request.claim }, nowMs, rules),
  },
  'refuses a handover unless the replaced claim still holds the key': {
    acquire: (state, request, nowMs, rules) =>
      request.replaces === undefined || isRepeat(state, request.replaces, nowMs)
        ? protocol.acquire(state, request, nowMs, rules)
        : {
            state,
            answer: { is: 'held', because: 'held', holder: '', token: state.token, remainingMs: 0, replaced: false },
          },
  },
  'forgets the claim that was replaced': {
    acquire: afterAcquire((after, _, request) =>
      request.replaces === undefined ? after : { ...after, lastEnded: '' },
    ),
  },
  'hands over to a claim that was withdrawn': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(request.replaces === undefined ? state : forgetEnded(state), request, nowMs, rules),
  },
  'lets a handover overtake the queue': {
    acquire: (state, request, nowMs, rules) =>
      request.replaces !== undefined && isRepeat(state, request.replaces, nowMs)
        ? protocol.acquire({ ...state, queue: [] }, request, nowMs, rules)
        : protocol.acquire(state, request, nowMs, rules),
  },

  // Revocation
  'frees the key immediately at every revocation': {
    revoke: (state, _, nowMs, rules) => protocol.revoke(state, true, nowMs, rules),
  },
  'lets a revoked holder repeat its acquire': {
    acquire: onRepeatedAcquire((state, request, nowMs) =>
      regrantUntil({ ...state, revoked: false }, request, Math.max(state.expiresMs, nowMs + request.ttlMs)),
    ),
  },
  'refuses the release of a revoked holder': {
    release: (state, claim, nowMs) => (state.revoked ? lostTransition(state) : protocol.release(state, claim, nowMs)),
  },
  'marks later holders of a key as revoked too': {
    acquire: afterAcquire((after, before) => ({ ...after, revoked: before.revoked })),
    release: (state, claim, nowMs) => {
      const transition = protocol.release(state, claim, nowMs)
      return { ...transition, state: { ...transition.state, revoked: state.revoked } }
    },
  },
  'marks a key as revoked even if it is free': {
    revoke: (state) => ({ state: { ...state, revoked: true }, answer: state.changes > 0 }),
  },
  'does not free the key at a forced revocation': {
    revoke: (state, _, nowMs, rules) => protocol.revoke(state, false, nowMs, rules),
  },

  ...limitFaults,
  ...queueFaults,
  ...recordFaults,
  ...requestFaults,
}

/** The behaviour of a store that has the named fault and is otherwise correct. */
export const behaviourWithFault = (name: string): StoreBehaviour => ({ ...correctBehaviour, ...naiveFaults[name] })
