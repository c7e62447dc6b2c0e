// `fence.prune` on MongoDB, where a resource's token is stored in 16 documents (stripes) that are deleted one by one.
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { fenceDocumentIds } from '../../../../src/stores/mongodb/fence/check.js'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import {
  definePruneTests,
  grantWithToken,
  interceptMethod,
  OLD_TOKEN,
  OLDER_THAN_A_WEEK,
  type PruneTarget,
  RECENT_TOKEN,
} from '../../../fence/prune-cases.js'
import { mongodbFixtureForSuite, stringIdCollection, uniqueName } from '../harness.js'

const fixture = mongodbFixtureForSuite()

function createPruneTarget(collection = uniqueName()): PruneTarget {
  const fence = mongodbFence(fixture.db, { collection })
  const documents = stringIdCollection(fixture.db, collection)

  return {
    write: (grant) => fence.transaction(grant),
    seed: (resources, token) =>
      documents.insertMany(resources.flatMap(fenceDocumentIds).map((_id) => ({ _id, token, claim: 'a' }))),
    prune(options, beforeDelete = () => {}) {
      const db = fixture.db.client.db(fixture.db.databaseName)
      Object.assign(db, { collection: () => interceptMethod(documents, 'deleteMany', beforeDelete) })
      return mongodbFence(db, { collection }).prune(options)
    },
    // An `_id` is the number of the stripe, a space and the resource.
    stored: async () => [...new Set((await documents.distinct('_id')).map((id) => id.replace(/^\d+ /, '')))],
  }
}

definePruneTests(createPruneTarget)

it('if a new holder writes halfway through prune, every stripe rejects the old holder', async () => {
  const fence = createPruneTarget()
  await fence.write(grantWithToken('order', OLD_TOKEN))

  // The new holder writes just before the ninth of the 16 deletes.
  let deletes = 0
  const prunedCount = await fence.prune(
    OLDER_THAN_A_WEEK,
    () => ++deletes === 9 && fence.write(grantWithToken('order', RECENT_TOKEN)),
  )

  expect(prunedCount).toBe(0)
  // Each write checks the next stripe.
  for (const _ of fenceDocumentIds('order'))
    await expect(fence.write(grantWithToken('order', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
})

it('prune through Mongoose keeps a stripe with a recently announced token, until that token is old too', async () => {
  const collection = uniqueName()
  const { connection, open } = fixture.createMongoose()
  await open()
  const fence = mongodbFence(connection, { collection })
  const documents = stringIdCollection(fixture.db, collection)
  await fence.transaction(grantWithToken('order', OLD_TOKEN))
  // `announced` is the token of a new holder that still waits for the old holder's transactions.
  await documents.updateOne({ _id: '7 order' }, { $set: { announced: RECENT_TOKEN } })

  await fence.prune(OLDER_THAN_A_WEEK)
  expect(await documents.distinct('_id')).toEqual(['7 order'])

  await fence.prune({ olderThanMs: 0 })
  expect(await documents.distinct('_id')).toEqual([])
})
