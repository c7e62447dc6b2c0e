// The MongoDB fence on a one-member replica set: the shared tests of fenced transactions, installation, waiting for
// another holder, failed commits and `fence.updateOne`.
import type { ClientSession } from 'mongodb'
import { Mongoose, Schema } from 'mongoose'
import { describe, expect, it } from 'vitest'
import { markAdopted } from '../../../../src/core/adopted-grants.js'
import { RESPONSE_CLOCK_OPTION } from '../../../../src/fence/response-timeouts.js'
import { StaleTokenError, systemClock } from '../../../../src/index.js'
import { MongodbDriver } from '../../../../src/stores/mongodb/driver/driver.js'
import { FenceChecker, fenceDocumentIds } from '../../../../src/stores/mongodb/fence/check.js'
import { runInTransaction } from '../../../../src/stores/mongodb/fence/transaction.js'
import { type FenceEvent, mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { waitUntil } from '../../../servers/waiting.js'
import { failCommand, makeGrant, mongodbFixtureForSuite, stringIdCollection, uniqueName } from '../harness.js'
import { defineFenceTests } from './cases.js'
import { defineUpdateOneTests } from './update-one-cases.js'

// MongoDB's error codes
const UNAUTHORIZED = 13
const MAX_TIME_EXPIRED = 50
const WRITE_CONCERN_TIMEOUT = 64
const WRITE_CONFLICT = 112

const fixture = mongodbFixtureForSuite()

describe('fenced transactions', () => defineFenceTests(fixture))

describe('a new holder', () => {
  it('raises the token of all stripes with a single update statement', async () => {
    const db = fixture.connect({ monitorCommands: true })
    const fence = mongodbFence(db)
    const key = uniqueName()
    await fence.transaction(makeGrant(key, 1))
    const updates: unknown[] = []
    db.client.on('commandStarted', ({ command }) => updates.push(...(command.updates ?? [])))

    await fence.transaction(makeGrant(key, 2))

    expect(updates).toHaveLength(1)
  })

  // A stripe without the new token would admit the old holder.
  it.each([
    ['none is missing', []],
    ['prune has deleted the one that it checks', [0]],
    ['prune has deleted another one', [9]],
  ])('stores its token and claim in every stripe if %s', async (_, deletedStripes) => {
    const fence = mongodbFence(fixture.db)
    const stripes = stringIdCollection(fixture.db, 'holdfast_fence')
    const grant = makeGrant(uniqueName(), 2)
    const ids = fenceDocumentIds(grant.key)
    await fence.transaction(makeGrant(grant.key, 1))
    await stripes.deleteMany({ _id: { $in: ids.filter((_id, stripe) => deletedStripes.some((n) => n === stripe)) } })

    markAdopted(grant) // so that it checks stripe 0
    await fence.transaction(grant)

    expect(await stripes.countDocuments({ _id: { $in: ids }, token: 2, claim: grant.claim })).toBe(ids.length)
  })

  it("conflicts with the old holder's open transaction on a stripe that it does not check", async () => {
    const fence = mongodbFence(fixture.db)
    const key = uniqueName()
    const [oldGrant, newGrant] = [makeGrant(key, 1), makeGrant(key, 2)]
    const admitNewHolder = (session: ClientSession) => {
      session.startTransaction()
      return fence.admit(session, newGrant)
    }
    await fence.transaction(oldGrant)

    // Consecutive checks of one fence use different stripes.
    await fence.transaction(oldGrant, () =>
      expect(fixture.db.client.withSession(admitNewHolder)).rejects.toMatchObject({ code: WRITE_CONFLICT }),
    )
  })
})

it('install creates the collection only if it is missing', async () => {
  const db = fixture.connect({ monitorCommands: true })
  const collection = uniqueName()
  let createCommands = 0
  db.client.on('commandStarted', ({ commandName }) => commandName === 'create' && createCommands++)

  await mongodbFence(db, { collection }).install()
  await mongodbFence(db, { collection }).install()

  expect(createCommands).toBe(1)
})

it('install rejects if the database user may not create the collection', async () => {
  const appName = uniqueName()
  fixture.defer(
    await failCommand(fixture.server, 'alwaysOn', { appName, failCommands: ['create'], errorCode: UNAUTHORIZED }),
  )
  const fence = mongodbFence(fixture.connect({ appName }), { collection: uniqueName() })

  await expect(fence.install()).rejects.toMatchObject({ cause: { code: UNAUTHORIZED } })
})

it('a write conflict causes no fence-blocked event if the retry is admitted', async () => {
  const appName = uniqueName()
  const collection = uniqueName()
  const grant = makeGrant(uniqueName(), 1)
  const db = fixture.connect({ appName })
  const clock = new VirtualClock()
  const events: FenceEvent[] = []
  await mongodbFence(db, { collection }).transaction(grant)
  const checker = new FenceChecker(new MongodbDriver(db, collection, clock), {
    onEvent: (event) => events.push(event),
  })
  const admit = () =>
    db.client.withSession((session) => {
      session.startTransaction()
      return checker.admit(db as never, session as never, grant.key, grant)
    })

  // The conflict starts a wait, which the admission must end.
  fixture.defer(
    await failCommand(
      fixture.server,
      { times: 1 },
      { appName, failCommands: ['findAndModify'], errorCode: WRITE_CONFLICT },
    ),
  )
  await expect(admit()).rejects.toMatchObject({ codeName: 'WriteConflict' })
  expect(await admit()).toBe('same') // the fence already had this token

  await clock.advance(60_000)
  expect(events).toEqual([])
})

it('transaction and admit report fence-blocked behind a frozen holder, and finish once it is aborted', async () => {
  const key = uniqueName()
  const transactionEvents: FenceEvent[] = []
  const admitEvents: FenceEvent[] = []
  const createReportingFence = (events: FenceEvent[]) =>
    mongodbFence(fixture.db, { onEvent: (event) => events.push(event) })
  await createReportingFence(transactionEvents).transaction(makeGrant(key, 1))

  // The frozen holder keeps its transaction open until two callers with the next token have finished.
  let waiters: Promise<unknown> | undefined
  const frozenTransaction = mongodbFence(fixture.db).transaction(makeGrant(key, 1), async (frozenSession) => {
    const transactionFence = createReportingFence(transactionEvents)
    const admitFence = createReportingFence(admitEvents)
    const admit = (session: ClientSession) =>
      session.withTransaction(() => admitFence.admit(session, makeGrant(key, 2)))
    waiters = Promise.all([transactionFence.transaction(makeGrant(key, 2)), fixture.db.client.withSession(admit)])
    await waitUntil('both reports', () => transactionEvents.length > 0 && admitEvents.length > 0, 60_000)

    // Lowering transactionLifetimeLimitSeconds would affect only new transactions, so the test aborts this one itself.
    await fixture.server.adminCommand({ killSessions: [frozenSession.id] })
    await waiters
  })

  await expect(frozenTransaction).rejects.toMatchObject({ outcome: 'none' })
  const advice = expect.stringContaining('transactionLifetimeLimitSeconds')
  for (const event of [...transactionEvents, ...admitEvents])
    expect(event).toMatchObject({ type: 'fence-blocked', key, advice })
})

it('ten transactions of a new holder use at most two connections while they wait for the old holder', async () => {
  const key = uniqueName()
  const clock = new VirtualClock()
  const db = fixture.connect({ monitorCommands: true })
  const fence = mongodbFence(db, { [RESPONSE_CLOCK_OPTION]: clock } as object)
  await fence.transaction(makeGrant(key, 1))

  let connectionsInUse = 0
  let maxConnectionsInUse = 0
  let tokenChecks = 0
  db.client.on('connectionCheckedOut', () => (maxConnectionsInUse = Math.max(maxConnectionsInUse, ++connectionsInUse)))
  db.client.on('connectionCheckedIn', () => connectionsInUse--)
  db.client.on('commandStarted', ({ commandName }) => commandName === 'findAndModify' && tokenChecks++)

  // One transaction checks the token for all ten. In case that check hangs, a second one starts after three seconds,
  // but no more may follow.
  let waitingTransactions: Promise<unknown>[] = []
  await mongodbFence(fixture.db).transaction(makeGrant(key, 1), async () => {
    waitingTransactions = Array.from({ length: 10 }, () => fence.transaction(makeGrant(key, 2)))
    await clock.advance(30_000)
    await waitUntil('repeated checks', () => tokenChecks >= 4, 60_000)

    expect(maxConnectionsInUse).toBeLessThanOrEqual(2)
  })
  await Promise.all(waitingTransactions)
})

it.each([
  ['two minutes have passed', { writeConcernError: { code: WRITE_CONCERN_TIMEOUT, errmsg: 'timed out' } }, 3],
  ['its maxTimeMS has expired', { errorCode: MAX_TIME_EXPIRED }, 1],
])('a failing commit is not retried once %s, and has an unknown outcome', async (_, fault, expectedCommits) => {
  const appName = uniqueName()
  const db = fixture.connect({ appName, monitorCommands: true })
  let commits = 0
  db.client.on('commandStarted', ({ commandName }) => commandName === 'commitTransaction' && commits++)
  // On this clock, each commit takes 50 seconds, so the third ends after the limit of two minutes.
  const driver = new MongodbDriver(db, uniqueName(), { ...systemClock, monoMs: () => 50_000 * commits })
  fixture.defer(
    await failCommand(fixture.server, 'alwaysOn', { appName, failCommands: ['commitTransaction'], ...fault }),
  )

  const transaction = runInTransaction(driver, (session) => driver.getCollection(db as never).findOne({}, { session }))

  await expect(transaction).rejects.toMatchObject({ outcome: 'unknown' })
  expect(commits).toBe(expectedCommits)
})

it('a failed commit has an unknown outcome if the client is closed before the retry', async () => {
  const appName = uniqueName()
  const db = fixture.connect({ appName })
  const writeConcernError = { code: WRITE_CONCERN_TIMEOUT, errmsg: 'timed out' }
  fixture.defer(
    await failCommand(
      fixture.server,
      { times: 1 },
      { appName, failCommands: ['commitTransaction'], writeConcernError },
    ),
  )
  // The only timer is the pause before the retry, so this closes the client during that pause.
  const setTimer: typeof systemClock.setTimer = (_, retry) =>
    systemClock.setTimer(0, () => db.client.close().then(retry))
  const driver = new MongodbDriver(db, uniqueName(), { ...systemClock, setTimer })

  const transaction = runInTransaction(driver, (session) => driver.getCollection(db as never).findOne({}, { session }))

  await expect(transaction).rejects.toMatchObject({ outcome: 'unknown' })
})

it("a Mongoose connection's Db is rejected, because models would write outside the fenced transaction", async () => {
  const { connection, open } = fixture.createMongoose()
  await open()

  expect(() => mongodbFence(connection.db as never)).toThrow('pass mongoose.connection')
})

describe('fence.updateOne with each kind of filter and update', () =>
  defineUpdateOneTests(new Mongoose(), () => fixture.server.url))

describe('fence.updateOne', () => {
  // Real tokens are timestamps in microseconds, which are about this large.
  const oldGrant = makeGrant('prices', 2 ** 51)
  const newGrant = makeGrant('prices', 2 ** 51 + 1)

  it.each([{}, { w: 0, readPreference: 'secondary', promoteValues: false, ignoreUndefined: true }] as const)(
    'writes a document that has no token yet, rejects a lower token, and says why nothing matched, on a client with %o',
    async (clientOptions) => {
      const collection = uniqueName()
      await stringIdCollection(fixture.db, collection).insertOne({ _id: 'a', state: 'open' })
      const db = fixture.connect(clientOptions)
      const update = (grant = newGrant, filter: object = { _id: 'a' }, change: object = { $set: { state: 'paid' } }) =>
        mongodbFence(db).updateOne(db.collection(collection), grant, filter, change)

      expect(await update()).toBe('written')
      expect(await update()).toBe('written') // although nothing has changed

      // A lower token is stale even if the filter no longer matches, or has no `_id`.
      await expect(update(oldGrant)).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: newGrant.token })
      await expect(update(oldGrant, { _id: 'a', state: 'open' })).rejects.toThrow(StaleTokenError)
      await expect(update(oldGrant, { state: 'paid' }, [{ $set: { state: 'x' } }])).rejects.toThrow(StaleTokenError)

      expect(await update(newGrant, { _id: 'a', state: 'open' })).toBe('not matched')
      expect(await update(newGrant, { _id: 'b' })).toBe('no such row')

      // The token must survive a pipeline that drops all other fields.
      expect(await update(newGrant, { _id: 'a' }, [{ $project: { was: '$state' } }])).toBe('written')
      // With `ignoreUndefined`, this filter would match any document.
      await expect(update(newGrant, { _id: undefined })).rejects.toMatchObject({ option: 'filter' })

      expect(await stringIdCollection(fixture.db, collection).find().toArray()).toEqual([
        { _id: 'a', was: 'paid', fence: newGrant.token },
      ])
    },
  )

  it.each([Number, BigInt])(
    'rejects a stale write to a Mongoose model whose token field is a hidden %o, with sanitizeFilter on',
    async (type) => {
      const { mongoose, connection, open } = fixture.createMongoose({ sanitizeFilter: true, strictQuery: true })
      await open()
      const Price = mongoose.model(uniqueName(), new Schema({ cents: Number, token: { type, select: false } }))
      const { id } = await Price.create({ cents: 1 })
      const update = (grant: typeof oldGrant, change: object) =>
        mongodbFence(connection).updateOne(Price, grant, { _id: id }, change, { field: 'token' })
      expect(await update(oldGrant, { cents: 2 })).toBe('written')

      // A copy of the document as it was read includes the old token, which must not replace the new one.
      expect(await update(newGrant, { cents: 2, token: oldGrant.token })).toBe('written')
      await expect(update(oldGrant, { cents: 4 })).rejects.toThrow(StaleTokenError)

      expect(await update(newGrant, [{ $set: { cents: 3 } }])).toBe('written')
      await expect(update(oldGrant, { $set: { cents: 4 } })).rejects.toThrow(StaleTokenError)

      expect(await Price.findById(id)).toMatchObject({ cents: 3 })
    },
  )

  it("with the `session` option, sees its transaction's writes and is rolled back with it", async () => {
    const fence = mongodbFence(fixture.db)
    const prices = stringIdCollection(fixture.db, uniqueName())
    await prices.insertOne({ _id: 'a' })

    const failingTransaction = fence.transaction(makeGrant(uniqueName(), 1), async (session) => {
      await fence.updateOne(prices, newGrant, { _id: 'a' }, { $set: { cents: 1 } }, { session })
      await fence.updateOne(prices, oldGrant, { _id: 'a' }, { $set: { cents: 2 } }, { session })
    })

    await expect(failingTransaction).rejects.toThrow(StaleTokenError)
    expect(await prices.findOne()).toEqual({ _id: 'a' })
  })

  it('rejects a model that could lose the token, an upsert, and a document or query as the target', async () => {
    const { mongoose, connection } = fixture.createMongoose()
    const fence = mongodbFence(connection)
    const createModel = (fields: object) =>
      mongoose.model(uniqueName(), new Schema(fields, { autoCreate: false, autoIndex: false }))

    // The token's field is missing, has the wrong type, or is immutable.
    for (const fields of [{ cents: Number }, { fence: String }, { fence: { type: Number, immutable: true } }]) {
      await expect(fence.updateOne(createModel(fields), oldGrant, {}, {})).rejects.toThrow('add { fence: Number }')
    }
    // `save()` could replace a stored token with the default.
    const ModelWithDefault = createModel({ fence: { type: Number, default: 0 } })
    await expect(fence.updateOne(ModelWithDefault, oldGrant, {}, {})).rejects.toThrow('no default')

    const Price = createModel({ fence: Number })
    await expect(fence.updateOne(Price, oldGrant, {}, {}, { upsert: true } as never)).rejects.toThrow('second document')
    await expect(fence.updateOne(new Price() as never, oldGrant, {}, {})).rejects.toMatchObject({
      option: 'collection',
    })
    await expect(fence.updateOne(Price.find(), oldGrant, {}, {})).rejects.toMatchObject({ option: 'collection' })
  })
})
