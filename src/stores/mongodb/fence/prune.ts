// Implements `fence.prune`, which deletes the resources whose fencing token, a timestamp in microseconds, is old.
//
// A resource has several documents with the same token (check.ts), and they are deleted without a transaction. It is
// safe if only some remain: a new holder writes to all of them atomically, and each deletion tests its own document.
import { PRUNE_BATCH_SIZE, type PruneRequest, pruneInBatches, TIMESTAMP_TOKEN_MIN } from '../../../fence/prune.js'
import type { Document } from '../driver/client.js'
import type { MongodbDriver } from '../driver/driver.js'
import { fenceDocumentIds } from './check.js'

const LABEL = 'the pruning of the fence'

/** Returns the number of deleted resources. */
export async function pruneFence(driver: MongodbDriver, { olderThanUs, prefix }: PruneRequest): Promise<number> {
  const cutoffUs = (await driver.readServerTimeMs(driver.createRequest(LABEL))) * 1_000 - olderThanUs
  // Tokens below the minimum are counters, not timestamps. `announced` is the token of a new holder that still waits.
  const oldTokenFilter = {
    token: { $gte: TIMESTAMP_TOKEN_MIN, $lt: cutoffUs },
    announced: { $not: { $gte: cutoffUs } },
  }

  const [countedIdPrefix = '', ...otherIdPrefixes] = fenceDocumentIds(prefix)
  for (const idPrefix of otherIdPrefixes) await deleteMatching(driver, idPrefix, oldTokenFilter)
  // One document of each resource is counted. It goes last, so that the next call counts it if this one is interrupted.
  return deleteMatching(driver, countedIdPrefix, oldTokenFilter)
}

function deleteMatching(driver: MongodbDriver, idPrefix: string, filter: Document): Promise<number> {
  const $regex = `^${idPrefix.replaceAll(/[\\^$.*+?()[\]{}|]/g, '\\$&')}`
  const lastOfBatchOptions = { sort: { _id: 1 }, skip: PRUNE_BATCH_SIZE - 1, projection: { _id: 1 } }

  return pruneInBatches(async (afterId) => {
    const request = driver.createRequest(LABEL)
    const remainingIds = { $regex, $gt: afterId }
    const lastDocument = await driver.send(request, (collection, limits) =>
      collection.findOne({ _id: remainingIds }, { ...lastOfBatchOptions, ...limits }),
    )
    const lastId = lastDocument === null ? undefined : String(lastDocument._id)

    const batchIds = lastId === undefined ? remainingIds : { ...remainingIds, $lte: lastId }
    const { deletedCount } = await driver.send({ ...request, writes: true }, (collection, limits) =>
      collection.deleteMany({ _id: batchIds, ...filter }, limits),
    )
    return { deleted: Number(deletedCount), last: lastId }
  })
}
