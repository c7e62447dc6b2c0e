// A value that is loaded inside a transaction may be uncommitted, so it cannot be cached. With `hitsInTransactions`,
// the cache therefore loads each missed key again after the transaction, and stores that result: a deferred fill.
//
// The fill runs outside the caller's async context, which may hold a transaction. But the loader may need that context,
// for example to find its tenant. So the result is stored only if it equals the value that the transaction loaded.
import type { CacheContext } from '../context.js'
import { epochName, tagName } from '../names.js'
import type { CacheKey } from '../types.js'
import type { DeferredFill, TransactionMiss } from '../write/transactions.js'
import { Discarded } from './load-runner.js'
import type { Loader, NamespaceSource } from './source.js'

/** A concurrent write can make the two values differ. After this many differences in a row, the loader is suspect. */
const DIFFERING_FILLS_BEFORE_WARNING = 10

type Reload<Key, Value> = (keys: readonly CacheKey[], loadsMax: undefined, loader: Loader<Key, Value>) => Promise<void>

export function createDeferredFillWrapper<Key extends CacheKey, Value>(
  { copies, transactions }: CacheContext,
  source: NamespaceSource<Key, Value>,
  reload: Reload<Key, Value>,
): (loader: Loader<Key, Value>) => Loader<Key, Value> {
  let differingFills = 0

  const countDifferenceAndWarn = (): void => {
    differingFills++
    if (differingFills === DIFFERING_FILLS_BEFORE_WARNING) {
      source.warn(
        `hitsInTransactions cannot fill "${source.namespace}", so each miss loads twice: ${DIFFERING_FILLS_BEFORE_WARNING} times in a row, the namespace's loader returned a different value than the load in the transaction`,
        'Make both loads return equal values (look for a timestamp, null versus undefined, or a tenant from the async context), or remove hitsInTransactions. It cannot help rows that change during most transactions',
      )
    }
  }

  const fillMisses: DeferredFill = async (missesByName) => {
    const transactionLoads = new Map(
      await Promise.all([...missesByName].map(async ([name, { loaded }]) => [name, await loaded] as const)),
    )
    // After an invalidation, a match proves nothing: an outdated empty result may equal that of a load with no tenant.
    const isCurrent = (name: string): boolean => transactionLoads.get(name)?.isCurrent() === true

    const namespaceLoader = source.loaderForMany()
    const loadAndCompare: Loader<Key, Value>['run'] = async (targets, signal) => {
      const values = await transactions.runWithoutCaching(() => namespaceLoader.run(targets, signal))
      const matchesTransaction = (name: string, i: number) =>
        !source.payloadDiffersFrom(transactionLoads.get(name)?.payload as string, values[i] as Value)

      if (!targets.every(({ name }) => isCurrent(name))) throw new Discarded()
      if (targets.every(({ name }, i) => matchesTransaction(name, i))) {
        differingFills = 0
        return values
      }

      // One write can make many concurrent loads differ, so count only a load that began after the last difference.
      const isNewDifference = targets.some(({ name }) => missesByName.get(name)?.differingFills === differingFills)
      if (isNewDifference) countDifferenceAndWarn()
      throw new Discarded()
    }

    const keys = [...missesByName].filter(([name]) => isCurrent(name)).map(([, { key }]) => key)
    // Reads share a load's error if their loaders have the same `origin`. A unique one keeps this failure from them.
    await reload(keys, undefined, { takesMany: namespaceLoader.takesMany, origin: loadAndCompare, run: loadAndCompare })
  }

  return (transactionLoader) => ({
    ...transactionLoader,
    run(targets, signal) {
      const generationBeforeLoad = copies.generation
      // Even a load that times out gets a fill. It may have waited for a connection until the transaction ended.
      const loading = transactionLoader.run(targets, signal)
      for (const [i, { key, name }] of targets.entries()) {
        const loaded: TransactionMiss['loaded'] = loading.then((values) => {
          const names = [name, epochName(source.namespace), ...source.computeTags(key, values[i] as Value).map(tagName)]
          return {
            payload: source.encode(values[i] as Value),
            isCurrent: () => !copies.wasInvalidated(names, generationBeforeLoad),
          }
        })
        transactions.fillAtEnd(fillMisses, name, { key, differingFills, loaded: loaded.catch(() => undefined) })
      }
      return loading
    },
  })
}
