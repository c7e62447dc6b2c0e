// The deliberate faults, each a small change to the protocol, and two typical home-made locks that have many of them.
import * as right from '../../../src/protocol/protocol.js'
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

/** Each with its own fault, by name. */
export const naiveFaults: Record<string, Partial<StoreBehaviour>> = {
  // The usual locks, with all that they lack.
  'the usual Redis lock': {
    readsThenWrites: true,
    read: (state, nowMs) => (isHeld(state, nowMs) ? state : { ...right.emptyKeyState(), changes: state.changes }),
    acquire(state, request, nowMs, rules) {
      if (!isHeld(state, nowMs)) return right.acquire(forgetEnded(state), withoutOptions(request), nowMs, rules)
      return {
        state,
        answer: right.acquire(state, { ...withoutOptions(request), claim: 'another' }, nowMs, rules).answer as never,
      }
    },
    renew: renewsAnyClaim,
    release: releasesAnyClaim,
    withdraw: (state) => ({ state: withoutHolder(state), answer: undefined }),
    revoke: (state, _, nowMs) => ({ state: withoutHolder(state), answer: isHeld(state, nowMs) }),
    wakesAtStart: false,
  },
  'the usual SQL lock': {
    readsThenWrites: true,
    storedName: (key) => key.toLowerCase().trimEnd().slice(0, 255),
    acquire: (state, request, nowMs, rules) => right.acquire(forgetEnded(state), withoutOptions(request), nowMs, rules),
    renew: (state, lease, nowMs) =>
      state.claim === lease.claim ? renewsAnyClaim(state, lease, nowMs) : lostTransition(state),
    release: (state, claim) =>
      state.claim === claim ? releasedTransition({ ...withoutHolder(state), token: 0 }) : lostTransition(state),
    withdraw: withdrawsNothing,
    revoke: (state) => ({ state: withoutHolder(state), answer: state.claim !== '' }),
    record: (key, state, nowMs) => right.record(key, { ...state, expiresMs: nowMs + state.ttlMs }, nowMs),
    matchesPrefix: (prefix, key) => likePrefixToRegExp(prefix).test(key),
  },

  // Exclusion
  'reads and writes in two steps': { readsThenWrites: true },
  'keeps its data in each process': { shared: false },
  'compares claims by their beginning': {
    renew: (state, lease, nowMs) =>
      right.renew(state, state.claim.startsWith(lease.claim) ? { ...lease, claim: state.claim } : lease, nowMs),
  },
  'compares labels': {
    acquire: (state, request, nowMs, rules) =>
      right.acquire(
        state,
        request.holder === state.holder ? { ...request, claim: state.claim } : request,
        nowMs,
        rules,
      ),
  },
  'compares claims without case': {
    release: (state, claim, nowMs) =>
      right.release(state, claim.toLowerCase() === state.claim.toLowerCase() ? state.claim : claim, nowMs),
  },

  // Tokens
  'counts from one again when the key is free': { read: resetsTokenWhenFree },
  'forgets the token of a key that it prunes': { tokenAfterPruning: () => 0 },
  'compares tokens as text': {
    nextToken: (previous, floor) =>
      String(previous + 1) > String(previous - 1) ? Math.max(previous + 1, floor) : previous - 1,
  },
  'counts up at every renewal': {
    renew: (state, lease, nowMs) => {
      const step = right.renew(state, lease, nowMs)
      return step.answer.is === 'lost' ? step : { ...step, state: { ...step.state, token: state.token + 1 } }
    },
  },
  'counts up at every try': {
    acquire: (state, request, nowMs, rules) =>
      right.acquire({ ...state, token: state.token + 1 }, request, nowMs, rules),
  },
  'ignores tokenFloor': {
    acquire: (state, { tokenFloor: _, ...request }, nowMs, rules) => right.acquire(state, request, nowMs, rules),
  },
  'ignores tokenFloor of a repeat': {
    acquire: onRepeatedAcquire((state, request, nowMs) => regrantUntil(state, request, nowMs + request.ttlMs)),
  },
  'takes tokenFloor for the token': {
    nextToken: (previous, floor) => (floor > 0 ? floor : previous + 1),
    acquire: (state, request, nowMs, rules) =>
      right.acquire(request.tokenFloor ? { ...state, token: request.tokenFloor } : state, request, nowMs, rules),
  },
  'rounds the token': {
    acquire(state, request, nowMs, rules) {
      try {
        return right.acquire(state, request, nowMs, rules)
      } catch {
        return right.acquire(state, request, nowMs, { ...rules, nextToken: () => Number.MAX_SAFE_INTEGER })
      }
    },
  },
  'gives tokens as text': {
    answer: (value) => ('token' in value ? { ...value, token: String(value.token) } : value),
  },
  'gives values that JSON does not carry': {
    answer: (value) => ('token' in value ? { ...value, granted: undefined } : value),
  },

  // Repeats
  'refuses a claim that holds already': {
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
  'gives a new token to a repeat': {
    acquire: (state, request, nowMs, rules) =>
      isRepeat(state, request.claim, nowMs)
        ? right.acquire(withoutHolder(state), request, nowMs, rules)
        : right.acquire(state, request, nowMs, rules),
  },
  'does not extend at a repeat': {
    acquire: onRepeatedAcquire((state, request) => regrantUntil(state, request, state.expiresMs)),
  },
  'adds up the ttls of repeats': {
    acquire: onRepeatedAcquire((state, request) => regrantUntil(state, request, state.expiresMs + request.ttlMs)),
  },
  'shortens at a repeat': {
    acquire: onRepeatedAcquire((state, request, nowMs) => regrantUntil(state, request, nowMs + request.ttlMs)),
  },

  // Expiry
  'renews for any claim': { renew: renewsAnyClaim },
  'releases for any claim': { release: releasesAnyClaim },
  'lets an expired claim come back by renewing': {
    renew: (state, lease, nowMs) =>
      state.claim === lease.claim ? renewsAnyClaim(state, lease, nowMs) : right.renew(state, lease, nowMs),
  },
  'lets an expired claim release': {
    release: (state, claim, nowMs) =>
      state.claim === claim ? releasedTransition(withoutHolder(state)) : right.release(state, claim, nowMs),
  },
  'takes up the old grant after its expiry': {
    acquire: (state, request, nowMs, rules) =>
      state.claim === request.claim && state.queue.length === 0
        ? regrantUntil(state, request, nowMs + request.ttlMs)
        : right.acquire(state, request, nowMs, rules),
  },
  'has a fixed limit': { renew: renewsUntil((state) => state.grantedMs + state.ttlMs) },
  'adds up the ttls of renewals': { renew: renewsUntil((state, ttlMs) => state.expiresMs + ttlMs) },
  'shortens at a renewal': { renew: renewsUntil((_, ttlMs, nowMs) => nowMs + ttlMs) },
  'takes a second release for a mistake': {
    release: (state, claim, nowMs) =>
      isHeld(state, nowMs) ? right.release(state, claim, nowMs) : lostTransition(state),
  },
  'fails all renewals when one fails': {
    async renewMany(leases, renewOne) {
      const outcomes = await Promise.all(leases.map(renewOne))
      const failed = outcomes.find(({ is }) => is === 'lost')
      return failed === undefined ? outcomes : leases.map(() => failed)
    },
  },
  'answers renewals by key': {
    async renewMany(leases, renewOne) {
      const byKey = new Map(await Promise.all(leases.map(async (lease) => [lease.key, await renewOne(lease)] as const)))
      return leases.map(({ key }) => byKey.get(key) ?? { is: 'unknown', cause: undefined })
    },
  },

  // The last renewal
  'knows no last renewal': {
    renew: (state, { last: _, ...lease }, nowMs) => right.renew(state, lease, nowMs),
  },
  'ends a lease at its last renewal': {
    renew(state, lease, nowMs) {
      const step = right.renew(state, lease, nowMs)
      return lease.last === true && step.answer.is === 'renewed' ? { ...step, state: withoutHolder(step.state) } : step
    },
  },
  'renews an expired claim for the last time': {
    renew: (state, lease, nowMs) =>
      lease.last === true && state.claim === lease.claim
        ? renewsAnyClaim(state, lease, nowMs)
        : right.renew(state, lease, nowMs),
  },

  // Local handovers
  'ignores local handovers': {
    renew: onLocalHandover((state, { claim, ttlMs }, nowMs) => right.renew(state, { claim, ttlMs }, nowMs)),
  },
  'reserves no token for a local handover': { reservesTokens: false },
  'keeps the token at a local handover': {
    renew: onLocalHandover((state, lease, nowMs) => {
      const step = right.renew(state, lease, nowMs)
      return { ...step, state: { ...step.state, token: state.token } }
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
        ? right.renew({ ...state, changes: state.changes + 1 }, lease, nowMs)
        : right.renew(state, lease, nowMs),
    ),
  },
  'accepts a local handover from an expired claim': {
    renew: onLocalHandover((state, lease, nowMs) =>
      state.claim === lease.succeeds?.claim
        ? right.renew({ ...state, expiresMs: nowMs + 1 }, lease, nowMs)
        : right.renew(state, lease, nowMs),
    ),
  },
  'accepts a local handover to a withdrawn claim': {
    renew: onLocalHandover((state, lease, nowMs) => right.renew(forgetEnded(state), lease, nowMs)),
  },
  'accepts a local handover from a revoked claim': {
    renew: onLocalHandover((state, lease, nowMs) => right.renew({ ...state, revoked: false }, lease, nowMs)),
  },
  'keeps the expiry at a local handover': {
    renew: onLocalHandover((state, lease, nowMs) => {
      const step = right.renew(state, lease, nowMs)
      return { ...step, state: { ...step.state, expiresMs: state.expiresMs } }
    }),
  },
  'empties the queue at a local handover': {
    renew: onLocalHandover((state, lease, nowMs) => right.renew({ ...state, queue: [] }, lease, nowMs)),
  },

  // Withdrawal
  'withdraws nothing': { withdraw: withdrawsNothing },
  'withdraws only what holds': { withdraw: withdrawsLikeRelease },
  'ends the holder at any withdrawal': {
    withdraw: (state, claim, nowMs, rules) => right.withdraw(withoutHolder(state), claim, nowMs, rules),
  },
  'remembers one withdrawn claim': {
    withdraw(state, claim, nowMs, rules) {
      const step = right.withdraw(state, claim, nowMs, rules)
      return { ...step, state: { ...step.state, ended: step.state.ended.slice(-1) } }
    },
  },
  'forgets withdrawn claims at the next grant': {
    acquire: afterAcquire((after, before) => (after.changes > before.changes ? { ...after, ended: [] } : after)),
  },
  'forgets withdrawn claims when it prunes': { isForgettable: (state, nowMs) => !isHeld(state, nowMs) },
  'remembers withdrawn claims for a second': {
    read: (state, nowMs) => ({ ...state, lastEnded: '', ended: nowMs - state.grantedMs > 1_000 ? [] : state.ended }),
  },
  'remembers withdrawn claims for a minute, however long the ttls are': {
    withdraw: (state, claim, nowMs, rules) => right.withdraw({ ...state, ttlMs: 0 }, claim, nowMs, rules),
  },
  'forgets released claims': {
    release: (state, claim, nowMs) => {
      const step = right.release(state, claim, nowMs)
      return { ...step, state: { ...step.state, lastEnded: '' } }
    },
  },

  // Handover
  'keeps the token at a handover': {
    acquire: afterAcquire((after, before, request, nowMs) =>
      request.replaces !== undefined && isRepeat(before, request.replaces, nowMs)
        ? { ...after, token: before.token }
        : after,
    ),
  },
  'knows no handover': {
    acquire: (state, { replaces: _, ...request }, nowMs, rules) => right.acquire(state, request, nowMs, rules),
  },
  'hands over whatever is there': {
    acquire: (state, request, nowMs, rules) =>
      request.replaces === undefined
        ? right.acquire(state, request, nowMs, rules)
        : right.acquire(withoutHolder(state), { ...request, claim: request.claim }, nowMs, rules),
  },
  'hands over only from the holder': {
    acquire: (state, request, nowMs, rules) =>
      request.replaces === undefined || isRepeat(state, request.replaces, nowMs)
        ? right.acquire(state, request, nowMs, rules)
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
      right.acquire(request.replaces === undefined ? state : forgetEnded(state), request, nowMs, rules),
  },
  'hands over past the queue': {
    acquire: (state, request, nowMs, rules) =>
      request.replaces !== undefined && isRepeat(state, request.replaces, nowMs)
        ? right.acquire({ ...state, queue: [] }, request, nowMs, rules)
        : right.acquire(state, request, nowMs, rules),
  },

  // Revocation
  'frees at once when it revokes': { revoke: (state, _, nowMs, rules) => right.revoke(state, true, nowMs, rules) },
  'lets a revoked holder ask again': {
    acquire: onRepeatedAcquire((state, request, nowMs) =>
      regrantUntil({ ...state, revoked: false }, request, Math.max(state.expiresMs, nowMs + request.ttlMs)),
    ),
  },
  'refuses the release of a revoked holder': {
    release: (state, claim, nowMs) => (state.revoked ? lostTransition(state) : right.release(state, claim, nowMs)),
  },
  'leaves the mark of a revocation on the key': {
    acquire: afterAcquire((after, before) => ({ ...after, revoked: before.revoked })),
    release: (state, claim, nowMs) => {
      const step = right.release(state, claim, nowMs)
      return { ...step, state: { ...step.state, revoked: state.revoked } }
    },
  },
  'marks whatever it finds when it revokes': {
    revoke: (state) => ({ state: { ...state, revoked: true }, answer: state.changes > 0 }),
  },
  'only marks when it revokes by force': {
    revoke: (state, _, nowMs, rules) => right.revoke(state, false, nowMs, rules),
  },

  ...limitFaults,
  ...queueFaults,
  ...recordFaults,
  ...requestFaults,
}

/** A store with this fault, and otherwise right. */
export const behaviourWithFault = (name: string): StoreBehaviour => ({ ...correctBehaviour, ...naiveFaults[name] })
