// Deliberate faults in key names, in the records that `inspect` and `list` return, and in the reporting of failures.
import * as protocol from '../../../src/protocol/protocol.js'
import { afterAcquire, isHeld, likePrefixToRegExp } from './naive-steps.js'
import type { StoreBehaviour } from './naive-store.js'

/** If the transition frees the key, keeps nothing of its state but the token and the last claim that ended. */
const deleteRowIfFree = <Answer>(transition: protocol.KeyTransition<Answer>): protocol.KeyTransition<Answer> =>
  transition.state.claim === ''
    ? {
        ...transition,
        state: { ...protocol.emptyKeyState(transition.state.token), lastEnded: transition.state.lastEnded },
      }
    : transition

export const recordFaults: Record<string, Partial<StoreBehaviour>> = {
  // Key names
  'folds case': { storedName: (key) => key.toLowerCase() },
  'normalises names': { storedName: (key) => key.normalize('NFKC') },
  'trims names': { storedName: (key) => key.trim() },
  'compares names by a collation': {
    storedName: (key) =>
      key
        .normalize('NFD')
        .replace(/[\u0300-\u036f\u200b]/g, '')
        .replaceAll('ß', 'ss'),
  },
  'truncates names': { storedName: (key) => key.slice(0, 64) },
  'confuses a name with longer ones that add digits or colons': { storedName: (key) => key.replace(/[0-9:]+$/, '') },
  'identifies a name only by the part in braces': { storedName: (key) => key.replace(/.*\{([^}]+)\}.*/, '$1') },
  'drops braces': { storedName: (key) => key.replace(/[{}]/g, '') },
  'replaces special characters in names': { storedName: (key) => key.replace(/[^\w/-]/gu, '_') },
  'stores its bookkeeping under names that collide with keys': {
    internalNames: (key) => [`${key}:queue`, `${key}:ended`],
  },

  // Records
  'reports a lease as if no time had passed since its grant': {
    record: (key, state, nowMs) =>
      protocol.record(key, { ...state, expiresMs: nowMs + state.ttlMs, grantedMs: nowMs }, nowMs),
  },
  'deletes the row at a release': {
    release: (state, claim, nowMs) => deleteRowIfFree(protocol.release(state, claim, nowMs)),
  },
  'reports the whole TTL as remainingMs': {
    acquire: (state, request, nowMs, rules) => {
      const transition = protocol.acquire(state, request, nowMs, rules)
      return transition.answer.is === 'held'
        ? { ...transition, answer: { ...transition.answer, remainingMs: state.ttlMs } }
        : transition
    },
  },
  'reports too low a remainingMs': {
    acquire: (state, request, nowMs, rules) => {
      const transition = protocol.acquire(state, request, nowMs, rules)
      const remainingMs = transition.answer.is === 'held' ? transition.answer.remainingMs / 2 : 0
      return transition.answer.is === 'held'
        ? { ...transition, answer: { ...transition.answer, remainingMs } }
        : transition
    },
  },
  'does not count changes': { acquire: afterAcquire((after) => ({ ...after, changes: 1 })) },
  'renews the leases that it lists': {
    list: (state, nowMs) => (isHeld(state, nowMs) ? { ...state, expiresMs: nowMs + 2 * state.ttlMs } : state),
  },
  'truncates meta': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(state, { ...request, meta: JSON.stringify(request.meta ?? null).slice(0, 1_024) }, nowMs, rules),
  },
  'keeps the meta of the previous holder': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(state, { ...request, meta: request.meta ?? state.meta }, nowMs, rules),
  },
  'lists without meta': {
    wrap: (store) => ({
      async *list(options) {
        for await (const record of store.list(options)) yield { ...record, meta: null }
      },
    }),
  },
  'sorts keys by UTF-16 code units': { compareKeys: (a, b) => (a < b ? -1 : a > b ? 1 : 0) },
  'treats the prefix of a list as a LIKE pattern': {
    matchesPrefix: (prefix, key) => likePrefixToRegExp(prefix).test(key),
  },

  // Failures
  'throws a TypeError instead of a StoreError after close': {
    closedError: () => new TypeError('Cannot read properties of null'),
  },
  'keeps working after close': { closedError: () => undefined },
  'cannot be closed twice': { closesOnce: true },
  'throws the reason of the signal': { aborted: 'throws the reason' },
  'reports the outcome none for an acquire that it applied': { aborted: 'acquires, then says none' },
}
