// Reads the options of calls. Applications call list, revoke and prune directly, so their unknown options are refused.
import { checkOptions } from '../../core/options.js'
import type { CallOptions, LeaseStore } from '../../protocol/contract.js'

/**
 * How long a statement of this call may keep a connection of a pool. `lateMs` is how long after the timeout the client
 * still accepts an answer. The statement gets only half of it. If the connection is broken, the other half is left for
 * the repeated request, which may be waiting for that place in the pool.
 */
export const statementMsOf = (call: CallOptions | undefined): number | undefined =>
  call?.timeoutMs === undefined ? undefined : call.timeoutMs + (call.lateMs ?? 0) / 2

/**
 * How much longer than `statementMsOf` the call may wait for a connection, since a login takes several round trips. The
 * wait ends before the client gives up, so that the client learns of a full pool.
 */
export const spareMsOf = (call: CallOptions | undefined): number => 0.4 * (call?.lateMs ?? 0)

/** Both time limits, for a call that sends its own statement. */
export const limitsOf = (call: CallOptions | undefined): { timeoutMs: number | undefined; spareMs: number } => ({
  timeoutMs: statementMsOf(call),
  spareMs: spareMsOf(call),
})

/**
 * The signal of a call, if it is an own property. Holdfast's own callers provide `signal` through an inherited getter,
 * which creates it on first use. This function avoids that cost.
 */
export const ownSignalOf = (call: CallOptions | undefined): AbortSignal | undefined =>
  call !== undefined && Object.hasOwn(call, 'signal') ? call.signal : undefined

interface Prunable {
  prune?(options?: { olderThanMs?: number }, call?: CallOptions): Promise<number>
}

/** Makes `list`, `revoke` and `prune` of the store reject with InvalidArgumentError for an unknown option. */
export function checkingOptions<Store extends LeaseStore & Prunable>(store: Store): Store {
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
