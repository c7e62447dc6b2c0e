// Tells the cache when a Sequelize 6 transaction ends, so that it can defer invalidations until then. Sequelize keeps
// the transaction in continuation-local storage (CLS).
import { checkMethods } from '../../core/checks.js'
import type { AmbientTransactions } from '../types.js'

interface ClsNamespace {
  get(name: string): unknown
  run(...args: never[]): unknown
  bind(...args: never[]): unknown
}

interface Transaction {
  readonly parent?: Transaction
  readonly finished?: string
  readonly _afterCommitHooks: (() => unknown)[]
  forceCleanup(): Promise<void>
  rollback(): Promise<void>
}

/**
 * The option `ambientTransactions` for Sequelize 6. `namespace` is the one that you pass to `Sequelize.useCLS`.
 *
 * @throws `InvalidArgumentError` if `namespace` is not a CLS namespace.
 * @example
 * ```ts
 * import { createCache, sequelizeTransactions } from 'holdfast/cache'
 * import { Sequelize } from 'sequelize'
 * // namespace comes from createNamespace of cls-hooked.
 * function cacheIn(namespace: Parameters<typeof sequelizeTransactions>[0]) {
 *   Sequelize.useCLS(namespace)
 *   return createCache({ ambientTransactions: sequelizeTransactions(namespace) })
 * }
 * ```
 */
export function sequelizeTransactions(namespace: ClsNamespace): AmbientTransactions {
  const expected = 'must be the CLS namespace that you pass to Sequelize.useCLS'
  checkMethods('namespace', namespace, ['get', 'run', 'bind'], expected)

  return {
    current() {
      let transaction = namespace.get('transaction') as Transaction | null | undefined
      // Private API of sequelize: transaction.parent and finished, to find the open transaction around a savepoint.
      while (transaction?.parent) transaction = transaction.parent
      return transaction?.finished ? undefined : transaction
    },

    onEnd(transaction: Transaction, end) {
      const { forceCleanup, rollback } = transaction
      let isCommitted = true

      // Private API of sequelize: transaction.forceCleanup (written), the only sign that the commit has failed.
      // Before Sequelize 6.20.1, a failed commit looks successful, so its invalidations are not repeated.
      transaction.forceCleanup = () => {
        isCommitted = false
        return forceCleanup.call(transaction)
      }

      // Private API of sequelize: transaction._afterCommitHooks (written), to invalidate before the application's hooks
      // run. The hooks also run after a failed commit.
      transaction._afterCommitHooks.unshift(() => end(isCommitted))

      // Private API of sequelize: transaction.rollback (written), because there is no hook for a rollback.
      transaction.rollback = () => rollback.call(transaction).finally(() => end(false))
    },
  }
}
