// Faults with names, records and failures.
import * as right from '../../../src/protocol/protocol.js'
import { afterAcquire, isHeld, likePrefixToRegExp } from './naive-steps.js'
import type { StoreBehaviour } from './naive-store.js'

/** Each with its own fault, by name. */
export const recordFaults: Record<string, Partial<StoreBehaviour>> = {
  // Names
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
  'cuts names': { storedName: (key) => key.slice(0, 64) },
  'takes a name for the beginning of others': { storedName: (key) => key.replace(/[0-9:]+$/, '') },
  'keeps names by what is in their braces': { storedName: (key) => key.replace(/.*\{([^}]+)\}.*/, '$1') },
  'drops braces': { storedName: (key) => key.replace(/[{}]/g, '') },
  'cleans names up': { storedName: (key) => key.replace(/[^\w/-]/gu, '_') },
  'keeps its bookkeeping under names like keys': { internalNames: (key) => [`${key}:queue`, `${key}:ended`] },

  // Records
  'shows rows as they were written': {
    record: (key, state, nowMs) =>
      right.record(key, { ...state, expiresMs: nowMs + state.ttlMs, grantedMs: nowMs }, nowMs),
  },
  'deletes the row at a release': {
    release: (state, claim, nowMs) => noTrace(right.release(state, claim, nowMs)),
  },
  'says how long a lease was granted for, not what is left': {
    acquire: (state, request, nowMs, rules) => {
      const step = right.acquire(state, request, nowMs, rules)
      return step.answer.is === 'held' ? { ...step, answer: { ...step.answer, remainingMs: state.ttlMs } } : step
    },
  },
  'says less than what is left': {
    acquire: (state, request, nowMs, rules) => {
      const step = right.acquire(state, request, nowMs, rules)
      const remainingMs = step.answer.is === 'held' ? step.answer.remainingMs / 2 : 0
      return step.answer.is === 'held' ? { ...step, answer: { ...step.answer, remainingMs } } : step
    },
  },
  'does not count changes': { acquire: afterAcquire((after) => ({ ...after, changes: 1 })) },
  'renews what it lists': {
    list: (state, nowMs) => (isHeld(state, nowMs) ? { ...state, expiresMs: nowMs + 2 * state.ttlMs } : state),
  },
  'cuts meta': {
    acquire: (state, request, nowMs, rules) =>
      right.acquire(state, { ...request, meta: JSON.stringify(request.meta ?? null).slice(0, 1_024) }, nowMs, rules),
  },
  'leaves meta on the key': {
    acquire: (state, request, nowMs, rules) =>
      right.acquire(state, { ...request, meta: request.meta ?? state.meta }, nowMs, rules),
  },
  'lists without meta': {
    wrap: (store) => ({
      async *list(options) {
        for await (const record of store.list(options)) yield { ...record, meta: null }
      },
    }),
  },
  'lists in the order of UTF-16': { compareKeys: (a, b) => (a < b ? -1 : a > b ? 1 : 0) },
  'lists by a pattern': { matchesPrefix: (prefix, key) => likePrefixToRegExp(prefix).test(key) },

  // Failures
  'throws what comes when it is closed': { closedError: () => new TypeError('Cannot read properties of null') },
  'goes on working when it is closed': { closedError: () => undefined },
  'cannot be closed twice': { closesOnce: true },
  'throws the reason of the signal': { aborted: 'throws the reason' },
  'says that nothing was done when it was': { aborted: 'acquires, then says none' },
}

const noTrace = <Answer>(step: right.KeyTransition<Answer>): right.KeyTransition<Answer> =>
  step.state.claim === ''
    ? { ...step, state: { ...right.emptyKeyState(step.state.token), lastEnded: step.state.lastEnded } }
    : step
