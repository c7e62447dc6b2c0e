// Refuses unknown options of list, revoke and prune, the methods of a store that applications call directly.
import { checkOptions } from '../../core/options.js'
import type { CallOptions, LeaseStore } from '../../protocol/contract.js'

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
