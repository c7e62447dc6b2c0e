// Reads the time limits and the signal from the options of a store call. Also checks the options of `list`, `revoke`
// and `prune`, because applications call these methods directly and may misspell an option.
import { checkOptions } from '../../core/options.js'
import type { CallOptions, LeaseStore } from '../../protocol/contract.js'

/**
 * How long a statement of this call may occupy a pooled connection. After `timeoutMs`, the caller may send a retry, but
 * still accepts an answer for another `lateMs`. Suppose that the statement hangs on a broken connection, and the retry
 * waits for a free connection in the same pool. The statement is given up halfway through `lateMs`, so that the retry
 * still has time to run.
 */
export const statementTimeoutMs = (call: CallOptions | undefined): number | undefined =>
  call?.timeoutMs === undefined ? undefined : call.timeoutMs + (call.lateMs ?? 0) / 2

/**
 * The extra time, on top of `statementMsOf`, for which a call may wait for a connection. Opening a connection takes
 * several round trips. The whole wait ends after `timeoutMs + 0.9 * lateMs`, shortly before the caller stops accepting
 * answers. If the pool is full, the caller therefore receives the error that says so.
 */
export const extraConnectMs = (call: CallOptions | undefined): number => 0.4 * (call?.lateMs ?? 0)

/** Both time limits, for a call that sends its own statement. */
export const toTimeLimits = (call: CallOptions | undefined): { timeoutMs: number | undefined; spareMs: number } => ({
  timeoutMs: statementTimeoutMs(call),
  spareMs: extraConnectMs(call),
})

/**
 * Returns `call.signal`, but only if it is an own property. In calls that Holdfast itself makes, `signal` is an
 * inherited getter that creates the signal on first use. Creating a signal takes time, so this function does not
 * trigger that getter.
 */
export const explicitSignalOf = (call: CallOptions | undefined): AbortSignal | undefined =>
  call !== undefined && Object.hasOwn(call, 'signal') ? call.signal : undefined

interface Prunable {
  prune?(options?: { olderThanMs?: number }, call?: CallOptions): Promise<number>
}

/** Makes `list`, `revoke` and `prune` of the store reject with InvalidArgumentError for an unknown option. */
export function withOptionChecks<Store extends LeaseStore & Prunable>(store: Store): Store {
  const { list, revoke, prune } = store
  const checked: Pick<LeaseStore, 'list' | 'revoke'> & Prunable = {
    async *list(options = {}) {
      checkOptions(options, ['prefix', 'free'])
      yield* list(options)
    },
    async revoke(key, options = {}, call) {
      checkOptions(options, ['force'])
      return await revoke(key, options, call)
    },
  }
  if (prune !== undefined) {
    checked.prune = async (options = {}, call) => {
      checkOptions(options, ['olderThanMs'])
      return await prune(options, call)
    }
  }
  return Object.assign(store, checked)
}
