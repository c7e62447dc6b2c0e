// `fence.prune` on MongoDB, where a resource has 16 documents.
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

const h = mongodbFixtureForSuite()

function open(collection = uniqueName()): PruneTarget {
  const [fence, documents] = [mongodbFence(h.db, { collection }), stringIdCollection(h.db, collection)]
  return {
    write: (grant) => fence.transaction(grant),
    seed: (resources, token) =>
      documents.insertMany(resources.flatMap(fenceDocumentIds).map((_id) => ({ _id, token, claim: 'a' }))),
    prune(options, before = () => {}) {
      const db = h.db.client.db(h.db.databaseName)
      Object.assign(db, { collection: () => interceptMethod(documents, 'deleteMany', before) })
      return mongodbFence(db, { collection }).prune(options)
    },
    stored: async () => [...new Set((await documents.distinct('_id')).map((id) => id.replace(/^\d+ /, '')))],
  }
}

definePruneTests(open)

it('if a new holder writes when prune has deleted half of the documents, all of them reject the old holder', async () => {
  const fence = open()
  await fence.write(grantWithToken('order', OLD_TOKEN))
  let deletes = 0
  expect(
    await fence.prune(OLDER_THAN_A_WEEK, () => ++deletes === 9 && fence.write(grantWithToken('order', RECENT_TOKEN))),
  ).toBe(0)
  for (const _ of fenceDocumentIds('order'))
    await expect(fence.write(grantWithToken('order', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
})

it('prune through Mongoose keeps each document with a recent announcement, until that is old too', async () => {
  const collection = uniqueName()
  const { connection, open: connect } = h.createMongoose()
  await connect()
  const [fence, documents] = [mongodbFence(connection, { collection }), stringIdCollection(h.db, collection)]
  await fence.transaction(grantWithToken('order', OLD_TOKEN))
  await documents.updateOne({ _id: '7 order' }, { $set: { announced: RECENT_TOKEN } })
  await fence.prune(OLDER_THAN_A_WEEK)
  expect(await documents.distinct('_id')).toEqual(['7 order'])
  await fence.prune({ olderThanMs: 0 })
  expect(await documents.distinct('_id')).toEqual([])
})
