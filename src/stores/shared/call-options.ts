// Handles the options of a store's calls: derives time limits, reads the abort signal, and rejects unknown options.
//
// After `timeoutMs` the caller may send a retry, but it still accepts a late reply for another `lateMs`. With a
// `timeoutMs` of 2 s and a `lateMs` of 10 s:
//
//    2 s  the caller may retry
//    7 s  the statement times out (`statementTimeoutMs`)
//   11 s  a wait for a connection times out (`statementTimeoutMs` + `extraConnectMs`)
//   12 s  the caller stops accepting replies
import { checkOptions } from '../../core/options.js'
import type { CallOptions, LeaseStore } from '../../protocol/contract.js'

// Time limits

/**
 * How long a statement may occupy a pooled connection. If it hangs on a broken connection, the retry may be waiting for
 * a free connection in the same pool. Giving up halfway through `lateMs` leaves the retry time to run.
 */
export const statementTimeoutMs = (call: CallOptions | undefined): number | undefined =>
  call?.timeoutMs === undefined ? undefined : call.timeoutMs + (call.lateMs ?? 0) / 2

/**
 * The extra time for getting a connection, because opening one takes several round trips. The wait ends shortly before
 * the caller stops accepting replies, so that the caller still receives the error that reports a full pool.
 */
export const extraConnectMs = (call: CallOptions | undefined): number => 0.4 * (call?.lateMs ?? 0)

export const toTimeLimits = (call: CallOptions | undefined): { timeoutMs: number | undefined; spareMs: number } => ({
  timeoutMs: statementTimeoutMs(call),
  spareMs: extraConnectMs(call),
})

// Abort signal

/**
 * In calls that Holdfast itself makes, `signal` is an inherited getter that creates the signal on first use. Creating a
 * signal takes time, so this function does not trigger that getter.
 */
export const explicitSignalOf = (call: CallOptions | undefined): AbortSignal | undefined =>
  call !== undefined && Object.hasOwn(call, 'signal') ? call.signal : undefined

// Option checks

interface Prunable {
  prune?(options?: { olderThanMs?: number }, call?: CallOptions): Promise<number>
}

/**
 * Makes `list`, `revoke` and `prune` reject with InvalidArgumentError for an unknown option, because applications call
 * these methods directly and may misspell one.
 */
export function withOptionChecks<Store extends LeaseStore & Prunable>(store: Store): Store {
  const { list, revoke, prune } = store
  const checkedMethods: Pick<LeaseStore, 'list' | 'revoke'> & Prunable = {
    async *list(options = {}) {
      checkOptions(options, ['prefix', 'free'])
      yield* list(options)
    },
    async revoke(key, options = {}, call) {
      checkOptions(options, ['force', 'claim'])
      return await revoke(key, options, call)
    },
  }
  if (prune !== undefined) {
    checkedMethods.prune = async (options = {}, call) => {
      checkOptions(options, ['olderThanMs'])
      return await prune(options, call)
    }
  }
  return Object.assign(store, checkedMethods)
}
