// MikroORM answers a query from its identity map if it can, and a transaction inherits that map. An entity that was
// loaded before the lock can miss the previous holder's writes, although nothing has stalled. So `admit` refuses such a
// transaction. Clearing or refreshing the map instead would drop the application's pending changes.
import { InvalidArgumentError } from '../../../core/errors.js'

/** The members of MikroORM's `EntityManager` that this file uses. */
interface EntityManager {
  getTransactionContext(): { readonly savepointName?: string; readonly parentTransaction?: object } | undefined
  getUnitOfWork(): { getIdentityMap(): Iterable<object>; getOriginalEntityData(entity: object): object | undefined }
  getMetadata(): { find(entityClass: unknown): { readonly primaryKeys: readonly unknown[] } | undefined }
}

/** A transaction may load entities after its first `admit`, and then call it again. */
const checkedTransactions = new WeakSet<object>()

export function checkIdentityMapIsEmpty(em: EntityManager): void {
  const transaction = em.getTransactionContext()
  if (transaction === undefined || checkedTransactions.has(transaction)) return
  // Private API of @mikro-orm/core: savepointName, to see a nested transaction, whose parent may have been admitted.
  if ((transaction.savepointName ?? transaction.parentTransaction) !== undefined) return

  const unitOfWork = em.getUnitOfWork()
  // A reference has only its primary key, and a new entity has no original data.
  const isLoaded = (entity: object): boolean =>
    Object.keys(unitOfWork.getOriginalEntityData(entity) ?? {}).length >
    (em.getMetadata().find(entity.constructor)?.primaryKeys.length ?? 1)
  if ([...unitOfWork.getIdentityMap()].some(isLoaded)) {
    const expected =
      "must have an empty identity map, or MikroORM reuses entities that miss the previous holder's writes: pass { clear: true } to em.transactional, or call begin() on a new em.fork(), and load your entities after admit"
    throw new InvalidArgumentError('tx', em, expected)
  }
  checkedTransactions.add(transaction)
}
