// The MongoDB fence on a replica set of one member.
import type { ClientSession } from 'mongodb'
import { Mongoose, Schema } from 'mongoose'
import { describe, expect, it } from 'vitest'
import { RESPONSE_CLOCK_OPTION } from '../../../../src/fence/response-timeouts.js'
import { StaleTokenError, systemClock } from '../../../../src/index.js'
import { MongodbDriver } from '../../../../src/stores/mongodb/driver/driver.js'
import { FenceChecker } from '../../../../src/stores/mongodb/fence/check.js'
import { runInTransaction } from '../../../../src/stores/mongodb/fence/transaction.js'
import { type FenceEvent, mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { waitUntil } from '../../../servers/waiting.js'
import { failCommand, makeGrant, mongodbFixtureForSuite, stringIdCollection, uniqueName } from '../harness.js'
import { defineFenceTests } from './cases.js'
import { defineUpdateOneTests } from './update-one-cases.js'

const h = mongodbFixtureForSuite()

describe('fenced transactions', () => defineFenceTests(h))

it('install creates the collection only if it is missing', async () => {
  const [db, collection] = [h.connect({ monitorCommands: true }), uniqueName()]
  let creations = 0
  db.client.on('commandStarted', ({ commandName }) => commandName === 'create' && creations++)
  await mongodbFence(db, { collection }).install()
  await mongodbFence(db, { collection }).install()
  expect(creations).toBe(1)
})

it('install rejects if the creation of the collection is denied', async () => {
  const appName = uniqueName()
  h.defer(await failCommand(h.server, 'alwaysOn', { appName, failCommands: ['create'], errorCode: 13 }))
  const fence = mongodbFence(h.connect({ appName }), { collection: uniqueName() })
  await expect(fence.install()).rejects.toMatchObject({ cause: { code: 13 } })
})

it('a wait is not reported after it has ended with an admission', async () => {
  const [appName, collection, grant] = [uniqueName(), uniqueName(), makeGrant(uniqueName(), 1)]
  const [db, clock, events] = [h.connect({ appName }), new VirtualClock(), [] as FenceEvent[]]
  await mongodbFence(db, { collection }).transaction(grant)
  const admissions = new FenceChecker(new MongodbDriver(db, collection, clock), {
    onEvent: (event) => events.push(event),
  })
  const admit = () =>
    db.client.withSession((session) => {
      session.startTransaction()
      return admissions.admit(db as never, session as never, grant.key, grant)
    })
  h.defer(await failCommand(h.server, { times: 1 }, { appName, failCommands: ['findAndModify'], errorCode: 112 }))
  await expect(admit()).rejects.toMatchObject({ codeName: 'WriteConflict' })
  expect(await admit()).toBe('same')
  await clock.advance(60_000)
  expect(events).toEqual([])
})

it('a frozen holder is reported to both kinds of waiter, until the server ends its transaction', async () => {
  const key = uniqueName()
  const events: FenceEvent[] = []
  const fenceOf = () => mongodbFence(h.db, { onEvent: (event) => events.push(event) })
  await fenceOf().transaction(makeGrant(key, 1))
  let waiters: Promise<unknown> | undefined
  const frozen = mongodbFence(h.db).transaction(makeGrant(key, 1), async (session) => {
    const [opening, joining] = [fenceOf(), fenceOf()]
    const admit = (own: ClientSession) => own.withTransaction(() => joining.admit(own, makeGrant(key, 2)))
    waiters = Promise.all([opening.transaction(makeGrant(key, 2)), h.db.client.withSession(admit)])
    await waitUntil('both reports', () => events.length >= 2, 60_000)
    // The server's limit applies only to new transactions, so the test does what its reaper would do.
    await h.server.adminCommand({ killSessions: [session.id] })
    await waiters
  })
  await expect(frozen).rejects.toMatchObject({ outcome: 'none' })
  const advice = expect.stringContaining('transactionLifetimeLimitSeconds')
  for (const event of events) expect(event).toMatchObject({ type: 'fence-blocked', key, advice })
})

it("a new holder's waiting transactions use at most two connections", async () => {
  const [key, clock, db] = [uniqueName(), new VirtualClock(), h.connect({ monitorCommands: true })]
  const fence = mongodbFence(db, { [RESPONSE_CLOCK_OPTION]: clock, onEvent() {} } as object)
  await fence.transaction(makeGrant(key, 1))
  const seen = { inUse: 0, most: 0, checks: 0 }
  db.client.on('connectionCheckedOut', () => (seen.most = Math.max(seen.most, ++seen.inUse)))
  db.client.on('connectionCheckedIn', () => seen.inUse--)
  db.client.on('commandStarted', ({ commandName }) => commandName === 'findAndModify' && seen.checks++)
  let waiting: Promise<unknown>[] = []
  await mongodbFence(h.db).transaction(makeGrant(key, 1), async () => {
    waiting = Array.from({ length: 10 }, () => fence.transaction(makeGrant(key, 2)))
    await clock.advance(30_000)
    await waitUntil('repeated checks', () => seen.checks >= 4, 60_000)
    expect(seen.most).toBeLessThanOrEqual(2)
  })
  await Promise.all(waiting)
})

it.each([
  ['two minutes have passed', { writeConcernError: { code: 64, errmsg: 'timed out' } }, 3],
  ['its maxTimeMS has expired', { errorCode: 50 }, 1],
])('a commit is not repeated once %s, and has an unknown outcome', async (_, failure, attempts) => {
  const appName = uniqueName()
  const db = h.connect({ appName, monitorCommands: true })
  let commits = 0
  db.client.on('commandStarted', ({ commandName }) => commandName === 'commitTransaction' && commits++)
  const driver = new MongodbDriver(db, uniqueName(), { ...systemClock, monoMs: () => 50_000 * commits })
  h.defer(await failCommand(h.server, 'alwaysOn', { appName, failCommands: ['commitTransaction'], ...failure }))
  const committing = runInTransaction(driver, (session) => driver.getCollection(db as never).findOne({}, { session }))
  await expect(committing).rejects.toMatchObject({ outcome: 'unknown' })
  expect(commits).toBe(attempts)
})

it('a commit has an unknown outcome if the client is closed before it is repeated', async () => {
  const appName = uniqueName()
  const db = h.connect({ appName })
  const writeConcernError = { code: 64, errmsg: 'timed out' }
  h.defer(
    await failCommand(h.server, { times: 1 }, { appName, failCommands: ['commitTransaction'], writeConcernError }),
  )
  // The only timer is the pause before the repetition.
  const setTimer: typeof systemClock.setTimer = (_, repeat) =>
    systemClock.setTimer(0, () => db.client.close().then(repeat))
  const driver = new MongodbDriver(db, uniqueName(), { ...systemClock, setTimer })
  const committing = runInTransaction(driver, (session) => driver.getCollection(db as never).findOne({}, { session }))
  await expect(committing).rejects.toMatchObject({ outcome: 'unknown' })
})

it("the Db of a Mongoose connection is rejected, because models would write outside the fence's transaction", async () => {
  const { connection, open } = h.createMongoose()
  await open()
  expect(() => mongodbFence(connection.db as never)).toThrow('pass mongoose.connection')
})

describe('the forms of updateOne', () => defineUpdateOneTests(new Mongoose(), () => h.server.url))

describe('updateOne', () => {
  const [old, next] = [makeGrant('prices', 2 ** 51), makeGrant('prices', 2 ** 51 + 1)]

  it.each([{}, { w: 0, readPreference: 'secondary', promoteValues: false, ignoreUndefined: true }] as const)(
    'writes a document without the field, rejects a lower token, and says why nothing matched, with the options %o',
    async (options) => {
      const name = uniqueName()
      await stringIdCollection(h.db, name).insertOne({ _id: 'a', state: 'open' })
      const db = h.connect(options)
      const update = (grant = next, filter: object = { _id: 'a' }, change: object = { $set: { state: 'paid' } }) =>
        mongodbFence(db).updateOne(db.collection(name), grant, filter, change)
      expect(await update()).toBe('written')
      expect(await update()).toBe('written') // although nothing has changed
      await expect(update(old)).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: next.token })
      await expect(update(old, { _id: 'a', state: 'open' })).rejects.toThrow(StaleTokenError)
      await expect(update(old, { state: 'paid' }, [{ $set: { state: 'x' } }])).rejects.toThrow(StaleTokenError)
      expect(await update(next, { _id: 'a', state: 'open' })).toBe('not matched')
      expect(await update(next, { _id: 'b' })).toBe('no such row')
      expect(await update(next, { _id: 'a' }, [{ $project: { was: '$state' } }])).toBe('written')
      await expect(update(next, { _id: undefined })).rejects.toMatchObject({ option: 'filter' })
      expect(await stringIdCollection(h.db, name).find().toArray()).toEqual([
        { _id: 'a', was: 'paid', fence: next.token },
      ])
    },
  )

  it.each([Number, BigInt])(
    'fences a Mongoose model whose hidden field is a %o, under sanitizeFilter',
    async (type) => {
      const { odm, connection, open } = h.createMongoose({ sanitizeFilter: true, strictQuery: true })
      await open()
      const Price = odm.model(uniqueName(), new Schema({ cents: Number, token: { type, select: false } }))
      const { id } = await Price.create({ cents: 1 })
      const update = (grant: typeof old, change: object) =>
        mongodbFence(connection).updateOne(Price, grant, { _id: id }, change, { field: 'token' })
      expect(await update(old, { cents: 2 })).toBe('written')
      expect(await update(next, { cents: 2, token: old.token })).toBe('written') // a copy of the document as it was read
      await expect(update(old, { cents: 4 })).rejects.toThrow(StaleTokenError)
      expect(await update(next, [{ $set: { cents: 3 } }])).toBe('written')
      await expect(update(old, { $set: { cents: 4 } })).rejects.toThrow(StaleTokenError)
      expect(await Price.findById(id)).toMatchObject({ cents: 3 })
    },
  )

  it('joins a transaction through `session`', async () => {
    const [fence, prices] = [mongodbFence(h.db), stringIdCollection(h.db, uniqueName())]
    await prices.insertOne({ _id: 'a' })
    const failing = fence.transaction(makeGrant(uniqueName(), 1), async (session) => {
      await fence.updateOne(prices, next, { _id: 'a' }, { $set: { cents: 1 } }, { session })
      await fence.updateOne(prices, old, { _id: 'a' }, { $set: { cents: 2 } }, { session })
    })
    await expect(failing).rejects.toThrow(StaleTokenError)
    expect(await prices.findOne()).toEqual({ _id: 'a' })
  })

  it('rejects a model that would drop the token, an upsert, and a document instead of its model', async () => {
    const { odm, connection } = h.createMongoose()
    const fence = mongodbFence(connection)
    const modelOf = (fields: object) =>
      odm.model(uniqueName(), new Schema(fields, { autoCreate: false, autoIndex: false }))
    for (const fields of [{ cents: Number }, { fence: String }, { fence: { type: Number, immutable: true } }]) {
      await expect(fence.updateOne(modelOf(fields), old, {}, {})).rejects.toThrow('add { fence: Number }')
    }
    await expect(fence.updateOne(modelOf({ fence: { type: Number, default: 0 } }), old, {}, {})).rejects.toThrow(
      'no default',
    )
    const Price = modelOf({ fence: Number })
    await expect(fence.updateOne(Price, old, {}, {}, { upsert: true } as never)).rejects.toThrow('second document')
    await expect(fence.updateOne(new Price() as never, old, {}, {})).rejects.toMatchObject({ option: 'collection' })
    await expect(fence.updateOne(Price.find(), old, {}, {})).rejects.toMatchObject({ option: 'collection' })
  })
})
