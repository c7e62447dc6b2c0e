// Fills the entries that a transaction has missed, for `hitsInTransactions`. The caller's async context may hold a
// transaction, so the fill runs outside of that context. But the loader may also need the context, for example for a
// tenant. So the fill is stored only if it gives the value that the caller's own load gave.
import type { CacheContext } from '../context.js'
import { epochName, tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import type { DeferredFill, TransactionMiss } from '../write/transactions.js'
import { Discarded } from './load-runner.js'
import type { Loader, NamespaceSource } from './source.js'

/** A concurrent write can make a fill differ. This many in a row point to the loader. */
const DIFFERING_FILLS_MAX = 10

type Reload<Key, Value> = (keys: readonly CacheKey[], loadsMax: undefined, loader: Loader<Key, Value>) => Promise<void>

/** Returns a function that wraps a transaction's loader, so that a fill follows each of its loads. */
export function createDeferredFillWrapper<Key extends CacheKey, Value>(
  { copies, transactions }: CacheContext,
  source: NamespaceSource<Key, Value>,
  reload: Reload<Key, Value>,
): (loader: Loader<Key, Value>) => Loader<Key, Value> {
  let differingFills = 0
  const fill: DeferredFill = async (missed) => {
    const own = new Map(await Promise.all([...missed].map(async ([name, { loaded }]) => [name, await loaded] as const)))
    // After a write, the caller's value proves nothing: an empty result may equal that of a load without a tenant.
    const isCurrent = (name: string): boolean => own.get(name)?.isCurrent() === true
    const loader = source.loaderForMany()
    const run: Loader<Key, Value>['run'] = async (targets, signal) => {
      const values = await transactions.runWithoutCaching(() => loader.run(targets, signal))
      const isSame = (name: string, i: number) =>
        !source.payloadDiffersFrom(own.get(name)?.payload as string, values[i] as Value)
      if (!targets.every(({ name }) => isCurrent(name))) throw new Discarded()
      if (targets.every(({ name }, i) => isSame(name, i))) {
        differingFills = 0
        return values
      }
      // One write can overtake many loads, so a load counts only if it began after the previous difference.
      const counts = targets.some(({ name }) => missed.get(name)?.differingFills === differingFills)
      if (counts && ++differingFills === DIFFERING_FILLS_MAX) {
        source.warn(
          `hitsInTransactions cannot fill "${source.namespace}", so each miss loads twice: ${DIFFERING_FILLS_MAX} times in a row, the namespace's loader returned a different value than the load in the transaction`,
          'Make both loads return equal values (look for a timestamp, null versus undefined, or a tenant from the async context), or remove hitsInTransactions. It cannot help rows that change during most transactions',
        )
      }
      throw new Discarded()
    }
    const keys = [...missed].filter(([name]) => isCurrent(name)).map(([, { key }]) => key)
    // With an `origin` of its own, a failure of this load is not passed to the reads that have joined it.
    await reload(keys, undefined, { takesMany: loader.takesMany, origin: run, run })
  }
  return (loader) => ({
    ...loader,
    run(targets, signal) {
      const since = copies.generation
      // A load that has timed out counts too. It may have waited for a connection until the transaction ended.
      const loading = loader.run(targets, signal)
      for (const [i, { key, name }] of targets.entries()) {
        const loaded: TransactionMiss['loaded'] = loading.then((values) => {
          const names = [name, epochName(source.namespace), ...source.computeTags(key, values[i] as Value).map(tagName)]
          return { payload: source.encode(values[i] as Value), isCurrent: () => !copies.wasInvalidated(names, since) }
        })
        transactions.fillAtEnd(fill, name, { key, differingFills, loaded: loaded.catch(() => undefined) })
      }
      return loading
    },
  })
}
