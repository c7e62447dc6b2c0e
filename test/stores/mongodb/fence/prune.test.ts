// `fence.prune` on MongoDB, where a resource has 16 documents.
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { fenceDocumentIds } from '../../../../src/stores/mongodb/fence/check.js'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { A_WEEK, grantAt, intercepting, OLD, pruneCases, RECENT, type Subject } from '../../../fence/prune-cases.js'
import { fresh, named, useMongodb } from '../harness.js'

const h = useMongodb()

function open(collection = fresh()): Subject {
  const [fence, documents] = [mongodbFence(h.db, { collection }), named(h.db, collection)]
  return {
    write: (grant) => fence.transaction(grant),
    seed: (resources, token) =>
      documents.insertMany(resources.flatMap(fenceDocumentIds).map((_id) => ({ _id, token, claim: 'a' }))),
    prune(options, before = () => {}) {
      const db = h.db.client.db(h.db.databaseName)
      Object.assign(db, { collection: () => intercepting(documents, 'deleteMany', before) })
      return mongodbFence(db, { collection }).prune(options)
    },
    stored: async () => [...new Set((await documents.distinct('_id')).map((id) => id.replace(/^\d+ /, '')))],
  }
}

pruneCases(open)

it('if a new holder writes when prune has deleted half of the documents, all of them reject the old holder', async () => {
  const fence = open()
  await fence.write(grantAt('order', OLD))
  let deletes = 0
  expect(await fence.prune(A_WEEK, () => ++deletes === 9 && fence.write(grantAt('order', RECENT)))).toBe(0)
  for (const _ of fenceDocumentIds('order'))
    await expect(fence.write(grantAt('order', OLD))).rejects.toThrow(StaleTokenError)
})

it('prune through Mongoose keeps each document with a recent announcement, until that is old too', async () => {
  const collection = fresh()
  const { connection, open: connect } = h.mongoose()
  await connect()
  const [fence, documents] = [mongodbFence(connection, { collection }), named(h.db, collection)]
  await fence.transaction(grantAt('order', OLD))
  await documents.updateOne({ _id: '7 order' }, { $set: { announced: RECENT } })
  await fence.prune(A_WEEK)
  expect(await documents.distinct('_id')).toEqual(['7 order'])
  await fence.prune({ olderThanMs: 0 })
  expect(await documents.distinct('_id')).toEqual([])
})
