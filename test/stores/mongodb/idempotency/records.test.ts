// Idempotency records in MongoDB, on a replica set of one member.
import { expect, it } from 'vitest'
import { once, onceInTransaction } from '../../../../src/idempotency/index.js'
import {
  type MongodbRecords,
  mongodbFence,
  mongodbRecords,
  mongodbStore,
} from '../../../../src/stores/mongodb/index.js'
import { makeAcquireRequest, makeGrant, mongodbFixtureForSuite, uniqueName } from '../harness.js'
import { defineRecordsTests } from './cases.js'

const h = mongodbFixtureForSuite()

defineRecordsTests(h)

it('twelve concurrent transactions of Mongoose with one key all get the result of one run', async () => {
  const { connection, open } = h.createMongoose()
  await open()
  const collection = uniqueName()
  await h.db.collection(collection).createIndex({ keepMs: 1 })
  const records = mongodbRecords(connection, { collection })
  let runs = 0
  const pay = () =>
    connection.transaction((session) =>
      onceInTransaction(session, records, { key: 'k', fingerprint: 'f' }, () => ++runs),
    )
  expect(await Promise.all(Array.from({ length: 12 }, pay))).toEqual(Array(12).fill(1))
  await records.close()
})

it('the first record commits in a fenced transaction, although pruning runs before the commit', async () => {
  const records = mongodbRecords(h.db, { collection: uniqueName() })
  await mongodbFence(h.db).transaction(makeGrant(uniqueName(), 1), async (session) => {
    await onceInTransaction(session, records, { key: 'k', fingerprint: 'f' }, () => 1)
    await records.prune()
  })
  expect(await records.inspect('k')).toMatchObject({ state: 'done' })
  await records.close()
})

it('once creates the collection with its index, and no call builds the index beside an open transaction', async () => {
  const [created, existing] = [uniqueName(), uniqueName()]
  const records = [created, existing].map((collection) => mongodbRecords(h.db, { collection }))
  const [own, shared] = records as [MongodbRecords, MongodbRecords]
  await once(own, { key: 'k', fingerprint: 'f' }, () => 1)
  expect(await h.db.collection(created).indexExists('keepMs_1')).toBe(true)

  const run = (key: string, work = async () => {}) =>
    mongodbFence(h.db).transaction(makeGrant(key, 1), (session) =>
      onceInTransaction(session, shared, { key, fingerprint: 'f' }, work),
    )
  await run(uniqueName())
  await run(uniqueName(), async () => {
    await once(shared, { key: 'k', fingerprint: 'f' }, () => 1)
    await shared.prune()
    await run(uniqueName())
  })
  expect(await h.db.collection(existing).indexExists('keepMs_1')).toBe(false)
  await Promise.all(records.map((one) => one.close()))
})

it('records in the collection of the leases are rejected, and leave the lease alone', async () => {
  const collection = uniqueName()
  const [store, records] = [mongodbStore(h.db, { collection }), mongodbRecords(h.db, { collection })]
  await store.acquire(makeAcquireRequest('k'))
  const options = { key: 'k', fingerprint: 'f' }
  await expect(once(records, options, () => 1)).rejects.toMatchObject({ permanent: true })
  const inTransaction = h.db.client.withSession((session) =>
    session.withTransaction(() => onceInTransaction(session, records, options, () => 1)),
  )
  await expect(inTransaction).rejects.toMatchObject({ permanent: true })
  expect(await store.inspect('k')).toMatchObject({ state: 'held' })
  await Promise.all([store.close(), records.close()])
})
