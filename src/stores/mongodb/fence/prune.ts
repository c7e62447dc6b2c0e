// Deletes the fence's old documents, without a transaction. It is safe if only some of a resource's documents remain: a
// new holder writes its token to all of them in one transaction, and each deletion tests its own document.
import { PRUNE_BATCH_SIZE, type PruneRequest, pruneInBatches, TIMESTAMP_TOKEN_MIN } from '../../../fence/prune.js'
import type { Document } from '../driver/client.js'
import type { MongodbDriver } from '../driver/driver.js'
import { fenceDocumentIds } from './check.js'

const WHAT = 'the pruning of the fence'

/** Returns the number of deleted resources. */
export async function pruneFence(driver: MongodbDriver, { olderThanUs, prefix }: PruneRequest): Promise<number> {
  const cutoff = (await driver.readServerTimeMs(driver.createRequest(WHAT))) * 1_000 - olderThanUs
  // A new holder that is still waiting has only announced its token.
  const isOld = { token: { $gte: TIMESTAMP_TOKEN_MIN, $lt: cutoff }, announced: { $not: { $gte: cutoff } } }
  const [counted = '', ...others] = fenceDocumentIds(prefix)
  for (const idPrefix of others) await deleteMatching(driver, idPrefix, isOld)
  // One document of each resource is counted. It goes last, so that the call after an interrupted one counts it.
  return deleteMatching(driver, counted, isOld)
}

/** Deletes the documents that match `filter` and whose id starts with `idPrefix`. Returns their number. */
function deleteMatching(driver: MongodbDriver, idPrefix: string, filter: Document): Promise<number> {
  const $regex = `^${idPrefix.replaceAll(/[\\^$.*+?()[\]{}|]/g, '\\$&')}`
  const endOfBatch = { sort: { _id: 1 }, skip: PRUNE_BATCH_SIZE - 1, projection: { _id: 1 } }
  return pruneInBatches(async (after) => {
    const request = driver.createRequest(WHAT)
    const remaining = { $regex, $gt: after }
    const end = await driver.send(request, (to, limits) => to.findOne({ _id: remaining }, { ...endOfBatch, ...limits }))
    const last = end === null ? undefined : String(end._id)
    const _id = last === undefined ? remaining : { ...remaining, $lte: last }
    const { deletedCount } = await driver.send({ ...request, writes: true }, (to, limits) =>
      to.deleteMany({ _id, ...filter }, limits),
    )
    return { deleted: Number(deletedCount), last }
  })
}
