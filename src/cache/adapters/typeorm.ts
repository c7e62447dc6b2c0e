// Tells the cache when a TypeORM transaction ends, so that it can defer invalidations until then.
import { hasMethods } from '../../core/checks.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { getOrInsert } from '../../core/maps.js'
import type { AmbientTransactions } from '../types.js'

interface QueryRunner {
  readonly isReleased: boolean
  readonly isTransactionActive: boolean
  rollbackTransaction(): Promise<void>
  release(): Promise<void>
}

/** The two methods only serve to distinguish an entity manager from a data source, a repository or a query runner. */
interface EntityManager {
  readonly queryRunner?: QueryRunner | undefined
  transaction(...args: never[]): unknown
  save(...args: never[]): unknown
}

type EndCallback = Parameters<AmbientTransactions['onEnd']>[1]

/** A runner stays in this map so that it is patched only once: SQLite uses one runner for all transactions. */
const endCallbacksByRunner = new WeakMap<QueryRunner, EndCallback[]>()

const MANAGER_REQUIREMENT =
  "must be a function that returns the caller's EntityManager of TypeORM, such as () => dataSource.manager or () => txHost.tx"

/**
 * The option `ambientTransactions` for TypeORM under `@Transactional()`, of typeorm-transactional or nestjs-cls.
 * `manager` returns the caller's entity manager, and is called on every cache operation.
 *
 * @throws `InvalidArgumentError` if `manager` is not a function. If it returns anything but an entity manager, the
 * cache's operations throw that error.
 * @example
 * ```ts
 * import { createCache, typeormTransactions } from 'holdfast/cache'
 * import type { DataSource } from 'typeorm'
 * const cacheOf = (dataSource: DataSource) =>
 *   createCache({ ambientTransactions: typeormTransactions(() => dataSource.manager) })
 * ```
 */
export function typeormTransactions(manager: () => EntityManager): AmbientTransactions {
  if (typeof manager !== 'function') throw new InvalidArgumentError('manager', manager, MANAGER_REQUIREMENT)

  return {
    current() {
      const entityManager = manager()
      if (!hasMethods(Object(entityManager), 'transaction', 'save'))
        throw new InvalidArgumentError('manager', entityManager, MANAGER_REQUIREMENT)

      const runner = entityManager.queryRunner
      if (runner === undefined || runner.isReleased) return undefined
      if (runner.isTransactionActive) return runner

      // After the commit, reads bypass the cache until the release has sent the transaction's invalidations.
      const pendingEndCallbacks = endCallbacksByRunner.get(runner) ?? []
      return pendingEndCallbacks.length > 0 ? runner : undefined
    },
    onEnd: (runner: QueryRunner, end) => void getOrInsert(endCallbacksByRunner, runner, patchRunner).push(end),
  }
}

/** Returns a list for the caller to add callbacks to. Each time a transaction ends, they are removed and called. */
function patchRunner(runner: QueryRunner): EndCallback[] {
  // Private API of typeorm: queryRunner.rollbackTransaction and release (written), because no event follows a failed
  // rollback. TypeORM releases the runner after every transaction.
  const { rollbackTransaction, release } = runner
  const endCallbacks: EndCallback[] = []
  let hasRolledBack = false

  runner.rollbackTransaction = async () => {
    hasRolledBack = true
    await rollbackTransaction.call(runner)
    const wasSavepoint = runner.isTransactionActive
    if (wasSavepoint) hasRolledBack = false
  }

  runner.release = () =>
    release.call(runner).finally(async () => {
      // On SQLite, other queries share the runner, and call release during the transaction without any effect.
      if (runner.isTransactionActive && !runner.isReleased) return

      const isCommitted = !hasRolledBack
      hasRolledBack = false
      await Promise.all(endCallbacks.splice(0).map((end) => end(isCommitted)))
    })
  return endCallbacks
}
