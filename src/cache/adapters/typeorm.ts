// Tells the cache about TypeORM's transactions. A transaction is identified by its query runner.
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

/** The methods tell an entity manager from a data source, a repository and a query runner. */
interface EntityManager {
  readonly queryRunner?: QueryRunner | undefined
  transaction(...args: never[]): unknown
  save(...args: never[]): unknown
}

type End = Parameters<AmbientTransactions['onEnd']>[1]

/** The caches that wait for a runner's transaction. SQLite uses one runner for all transactions, so it is patched once. */
const waiting = new WeakMap<QueryRunner, End[]>()

const EXPECTED =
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
  if (typeof manager !== 'function') throw new InvalidArgumentError('manager', manager, EXPECTED)
  return {
    current() {
      const current = manager()
      if (!hasMethods(Object(current), 'transaction', 'save'))
        throw new InvalidArgumentError('manager', current, EXPECTED)
      const runner = current.queryRunner
      if (runner === undefined || runner.isReleased) return undefined
      // After the commit, reads bypass the cache until the release has sent the transaction's invalidations.
      return runner.isTransactionActive || waiting.get(runner)?.length ? runner : undefined
    },
    onEnd: (runner: QueryRunner, end) => void getOrInsert(waiting, runner, watch).push(end),
  }
}

/** Returns an empty list. Whenever a transaction of the runner has ended, its functions are removed and called. */
function watch(runner: QueryRunner): End[] {
  // Private API of typeorm: queryRunner.rollbackTransaction and release (written), because no event follows a failed
  // rollback. TypeORM releases the runner after every transaction.
  const { rollbackTransaction, release } = runner
  const ends: End[] = []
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
      await Promise.all(ends.splice(0).map((end) => end(isCommitted)))
    })
  return ends
}
