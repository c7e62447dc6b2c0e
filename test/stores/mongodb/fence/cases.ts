// The tests of fenced transactions that run on both a one-member and a three-member replica set.
//
// MongoDB has no shared locks, so the fence stores each resource's token in 16 documents (stripes). A transaction
// checks and locks one stripe, and a new holder writes its token to all of them.
import type { ClientSession } from 'mongodb'
import { Schema } from 'mongoose'
import { expect, it } from 'vitest'
import { markAdopted } from '../../../../src/core/adopted-grants.js'
import { deferred } from '../../../../src/core/deferred.js'
import { StaleTokenError } from '../../../../src/index.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { defineFencedCacheTest } from '../../../fence/cache-cases.js'
import { waitUntil } from '../../../servers/waiting.js'
import { failCommand, type MongodbFixture, makeGrant, stringIdCollection, uniqueName } from '../harness.js'

const STRIPE_COUNT = 16
const WRITE_CONCERN_TIMEOUT = 64

export function defineFenceTests(fixture: MongodbFixture): void {
  /** The application's data, which the fence protects. */
  const registers = (db = fixture.db) => stringIdCollection(db, 'registers')
  const readValue = async (_id: string) => (await registers().findOne({ _id }))?.value
  const setValue = (_id: string, value: string, session: ClientSession, db = fixture.db) =>
    registers(db).updateOne({ _id }, { $set: { value } }, { session, upsert: true })
  const inDriverTransaction = <T>(body: (session: ClientSession) => Promise<T>) =>
    fixture.db.client.withSession((session) => session.withTransaction(body))

  /** The two ways to run a fenced transaction. */
  const FENCE_METHODS = {
    transaction: <T>(grant: Grant | Grant[], work: (session: ClientSession) => Promise<T>) =>
      mongodbFence(fixture.db).transaction(grant, work),
    admit: <T>(grant: Grant | Grant[], work: (session: ClientSession) => Promise<T>) =>
      inDriverTransaction(async (session) => {
        await mongodbFence(fixture.db).admit(session, grant)
        return work(session)
      }),
  }

  defineFencedCacheTest(async () => {
    const grant = makeGrant(uniqueName(), 1)
    await registers().insertOne({ _id: grant.key, value: 'old' })
    return {
      load: () => readValue(grant.key),
      transaction: (work) =>
        FENCE_METHODS.transaction(grant, (session) => work(() => setValue(grant.key, 'new', session))),
    }
  })

  it("concurrent fenced transactions all commit, although the fence's collection does not exist yet", async () => {
    const fence = mongodbFence(fixture.db, { collection: uniqueName() })
    await fixture.db.createCollection('registers')

    // The transactions start together, and nothing forces their order.
    await Promise.all(Array.from({ length: 6 }, () => fence.transaction(makeGrant(uniqueName(), 1))))
  })

  for (const [method, runFenced] of Object.entries(FENCE_METHODS)) {
    const write = (grant: Grant, value: string) => runFenced(grant, (session) => setValue(grant.key, value, session))

    it(`${method}: a lower token, or the same token with another claim, is rejected before the work runs`, async () => {
      const key = uniqueName()
      await write(makeGrant(key, 2), 'new')
      let staleRuns = 0
      const writeStale = (grant: Grant, value: string) =>
        runFenced(grant, (session) => {
          staleRuns++
          return setValue(key, value, session)
        })

      // Each attempt checks only one stripe, and a new fence starts at a random one.
      for (let n = 0; n < STRIPE_COUNT; n++)
        await expect(writeStale(makeGrant(key, 1), 'old')).rejects.toThrow(StaleTokenError)
      await expect(writeStale({ ...makeGrant(key, 2), claim: 'other' }, 'twin')).rejects.toMatchObject({ admitted: 2 })

      expect(staleRuns).toBe(0)
      expect(await readValue(key)).toBe('new')
    })

    it(`${method}: if the work fails, its writes and its token are rolled back`, async () => {
      const key = uniqueName()

      const failingTransaction = runFenced(makeGrant(key, 3), (session) =>
        setValue(key, 'x', session).then(() => Promise.reject('the work failed')),
      )
      await expect(failingTransaction).rejects.toBe('the work failed')

      expect(await readValue(key)).toBe(undefined)
      await write(makeGrant(key, 2), 'second') // would be stale if token 3 had been stored
    })

    it(`${method}: a new holder waits for the old holder's open transaction, and sees its write`, async () => {
      const key = uniqueName()
      await write(makeGrant(key, 1), 'first')
      let newHolderRead: Promise<unknown> | undefined
      const countAborts = async () => (await fixture.server.adminCommand({ serverStatus: 1 })).transactions.totalAborted

      // The old holder writes only after the new holder's check has run into its transaction and been aborted.
      await runFenced(makeGrant(key, 1), async (oldSession) => {
        const abortsBefore = await countAborts()
        newHolderRead = runFenced(makeGrant(key, 2), (newSession) =>
          registers().findOne({ _id: key }, { session: newSession }),
        )
        await waitUntil('a conflict', async () => (await countAborts()) > abortsBefore)
        await setValue(key, 'last write', oldSession)
      })

      expect(await newHolderRead).toMatchObject({ value: 'last write' })
    })

    it(`${method}: a new holder is admitted even if the old holder always has a transaction open`, async () => {
      const key = uniqueName()
      const oldFence = mongodbFence(fixture.db)
      await oldFence.transaction(makeGrant(key, 1))

      // Each transaction stays open until the next one has been admitted or rejected. Resolves with the first error.
      const chainTransactions = (onChecked: () => void): Promise<unknown> => {
        let restOfChain: Promise<unknown> | undefined
        const transaction = oldFence.transaction(makeGrant(key, 1), async () => {
          onChecked()
          await new Promise<void>((resolve) => {
            restOfChain = chainTransactions(resolve)
          })
        })
        return transaction.then(
          () => restOfChain,
          (error) => onChecked() ?? error,
        )
      }
      const chainStarted = deferred()
      const oldHolderError = chainTransactions(chainStarted.resolve)
      await chainStarted.promise

      await write(makeGrant(key, 2), 'new')

      expect(await oldHolderError).toBeInstanceOf(StaleTokenError)
    })

    it(`${method}: several grants are admitted atomically, and a semaphore's grant is rejected`, async () => {
      const keyA = uniqueName()
      const keyB = uniqueName()
      const admit = (...grants: Grant[]) => runFenced(grants, async () => {})

      // Concurrent calls may list the same keys in opposite orders.
      await Promise.all([admit(makeGrant(keyA, 1), makeGrant(keyB, 1)), admit(makeGrant(keyB, 1), makeGrant(keyA, 1))])

      // Token 2 is stale for key B, so it must not be stored for key A either.
      await admit(makeGrant(keyB, 3))
      await expect(admit(makeGrant(keyA, 2), makeGrant(keyB, 2))).rejects.toThrow(StaleTokenError)
      await admit(makeGrant(keyA, 1))

      await expect(admit({ ...makeGrant(keyA, 5), limit: 2 })).rejects.toThrow(/grant.limit/)
    })
  }

  it('one holder can have a transaction open on each of the 16 stripes, even if they are its first', async () => {
    const fence = mongodbFence(fixture.db)
    const grant = makeGrant(uniqueName(), 1)
    let openCount = 0
    const waitUntilAllAreOpen = () => {
      openCount++
      return waitUntil('sixteen open transactions', () => openCount === STRIPE_COUNT)
    }

    // No transaction commits before all are open, so this finishes only if none has to wait for another.
    await Promise.all(Array.from({ length: STRIPE_COUNT }, () => fence.transaction(grant, waitUntilAllAreOpen)))
  })

  it('concurrent transactions under an adopted grant take turns, so that each sees the earlier ones', async () => {
    const fence = mongodbFence(fixture.db)
    const grant = makeGrant(uniqueName(), 1)
    await fence.transaction(grant)
    markAdopted(grant)
    const sales = fixture.db.collection(uniqueName())
    await sales.insertOne({ seat: 'other' })

    // The transactions write no common document, so only the fence can make them conflict.
    const sellIfFree = async (session: ClientSession) =>
      (await sales.findOne({ seat: 7 }, { session })) ?? sales.insertOne({ seat: 7 }, { session })
    await Promise.all(Array.from({ length: 6 }, () => mongodbFence(fixture.db).transaction(grant, sellIfFree)))

    expect(await sales.countDocuments({ seat: 7 })).toBe(1)
  })

  it('the work is not rerun after a write conflict, or after the server has aborted its transaction', async () => {
    const fence = mongodbFence(fixture.db)
    const key = uniqueName()
    let runs = 0

    // The insert has no session, so it changes the document after the transaction has taken its snapshot.
    const conflictingTransaction = fence.transaction(makeGrant(key, 1), async (session) => {
      runs++
      await registers().insertOne({ _id: key, value: 'outside' })
      await setValue(key, 'inside', session)
    })
    await expect(conflictingTransaction).rejects.toMatchObject({ codeName: 'WriteConflict' })

    // The duplicate key makes the server abort the transaction, although the work swallows the error.
    const abortedTransaction = fence.transaction(makeGrant(key, 1), async (session) => {
      runs++
      await registers()
        .insertOne({ _id: key }, { session })
        .catch(() => {})
    })
    await expect(abortedTransaction).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('rolled'),
    })

    expect(runs).toBe(2)
  })

  it.each(['returns', 'throws'])(
    'if the work %s without awaiting its writes, none is stored after the transaction has ended',
    async (ending) => {
      // With one connection, the commit or abort runs between the writes of the branches.
      const db = fixture.connect({ maxPoolSize: 1 })
      const key = uniqueName()
      const branchErrors: Promise<unknown>[] = []
      const writeUntilRejected = async (session: ClientSession, branch: number) => {
        for (let n = 0; ; n++) await registers(db).insertOne({ _id: `${key} ${branch} ${n}`, key }, { session })
      }

      let isCommitted = true
      await mongodbFence(db)
        .transaction(makeGrant(key, 1), async (session) => {
          for (const branch of [1, 2, 3]) branchErrors.push(writeUntilRejected(session, branch).catch((error) => error))
          if (ending === 'throws') throw new Error('another branch has failed')
        })
        .catch(() => {
          isCommitted = false
        })
      const countAtEnd = await registers().countDocuments({ key })

      for (const error of await Promise.all(branchErrors)) expect(error).toBeInstanceOf(Error)
      expect(await registers().countDocuments({ key })).toBe(isCommitted ? countAtEnd : 0)
    },
  )

  it('fence.transaction rejects if the work ends the transaction itself', async () => {
    const transaction = mongodbFence(fixture.db).transaction(makeGrant(uniqueName(), 1), (session) =>
      session.abortTransaction(),
    )

    await expect(transaction).rejects.toThrow('ended the fenced transaction itself')
  })

  it('a commit is retried after the driver has given up with a network error that has no error label', async () => {
    const appName = uniqueName()
    const failCommands = ['commitTransaction']
    let runs = 0

    // The connection is lost twice: during the commit, and during the driver's only retry.
    const transaction = mongodbFence(fixture.connect({ appName, maxAdaptiveRetries: 0 })).transaction(
      makeGrant(uniqueName(), 1),
      async () => {
        fixture.defer(await failCommand(fixture.server, { times: 2 }, { appName, failCommands, closeConnection: true }))
        return ++runs
      },
    )

    expect(await transaction).toBe(1)
  })

  it('after lost connections, the token check and the commit are retried, but the work runs once', async () => {
    const appName = uniqueName()
    const fence = mongodbFence(fixture.connect({ appName }))
    const dropConnectionOn = (command: string, times: number) =>
      failCommand(fixture.server, { times }, { appName, failCommands: [command], closeConnection: true })
    let runs = 0

    fixture.defer(await dropConnectionOn('findAndModify', 1)) // the token check
    expect(await fence.transaction(makeGrant(uniqueName(), 1), () => ++runs)).toBe(1)

    await dropConnectionOn('commitTransaction', 5)
    expect(await fence.transaction(makeGrant(uniqueName(), 1), () => ++runs)).toBe(2)
  })

  it('a commit is retried after a write concern timeout, and a write during the retry is rejected', async () => {
    const appName = uniqueName()
    const key = uniqueName()
    const db = fixture.connect({ appName, monitorCommands: true })
    const writeConcernError = { code: WRITE_CONCERN_TIMEOUT, errmsg: 'waiting for replication timed out' }
    fixture.defer(
      await failCommand(
        fixture.server,
        { times: 2 },
        { appName, failCommands: ['commitTransaction'], writeConcernError },
      ),
    )

    // After the first commit, the driver considers the transaction ended, and would send a write outside it.
    let lateWriteError: Promise<unknown> | undefined
    await mongodbFence(db).transaction(makeGrant(key, 1), async (session) => {
      await setValue(key, 'in time', session, db)
      let commits = 0
      db.client.on('commandStarted', ({ commandName }) => {
        if (commandName === 'commitTransaction' && ++commits === 2)
          lateWriteError = setValue(key, 'late', session, db).catch(Object)
      })
    })

    expect(await lateWriteError).toBeInstanceOf(Error)
    expect(await readValue(key)).toBe('in time')
  })

  it('concurrent fenced transactions commit after their database was dropped, and run their work once', async () => {
    const db = fixture.db.client.db(uniqueName())
    const fence = mongodbFence(db)

    // If the transactions recreated the fence's collection themselves, they would conflict at commit.
    for (const _ of ['before the drop', 'after the drop']) {
      let runs = 0
      const waitUntilAllAreOpen = () => {
        runs++
        return waitUntil('three open transactions', () => runs === 3)
      }
      await Promise.all(['a', 'b', 'c'].map((key) => fence.transaction(makeGrant(key, 1), waitUntilAllAreOpen)))
      expect(runs).toBe(3)

      await db.dropDatabase()
    }
  })

  it("admit rejects a session without a transaction, a Db, and another client's session", async () => {
    const fence = mongodbFence(fixture.db)
    const grant = makeGrant(uniqueName(), 1)

    await fixture.db.client.withSession(async (session) => {
      await expect(fence.admit(session, grant)).rejects.toThrow('with an open transaction')
    })
    await expect(fence.admit(fixture.db as never, grant)).rejects.toMatchObject({ option: 'session' })
    await expect(
      inDriverTransaction((session) => mongodbFence(fixture.connect()).admit(session, grant)),
    ).rejects.toThrow('of the same client')
  })

  it('admit with the `resource` option rejects a lower token, even if it belongs to another key', async () => {
    const fence = mongodbFence(fixture.db)
    const resource = uniqueName()
    await inDriverTransaction((session) => fence.admit(session, makeGrant(uniqueName(), 2), { resource }))

    await expect(
      inDriverTransaction((session) => fence.admit(session, makeGrant(uniqueName(), 1), { resource })),
    ).rejects.toThrow(resource)
  })

  it('a stale token is rejected on a client with w: 0, secondary reads and BSON wrappers for numbers', async () => {
    const db = fixture.connect({ w: 0, readPreference: 'secondary', promoteValues: false, promoteLongs: false })
    const fence = mongodbFence(db)
    const key = uniqueName()
    const largeToken = 2 ** 52

    await fence.transaction(makeGrant(key, largeToken), (session) => setValue(key, 'new', session, db))
    await fence.transaction(makeGrant(key, largeToken))

    await expect(fence.transaction(makeGrant(key, largeToken - 1))).rejects.toThrow(StaleTokenError)
    expect(await readValue(key)).toBe('new')
  })

  it('with transactionAsyncLocalStorage, models join the transaction, and cannot write after it', async () => {
    const { mongoose, connection, open } = fixture.createMongoose({ transactionAsyncLocalStorage: true })
    const fence = mongodbFence(connection)
    const Note = mongoose.model(uniqueName(), new Schema({ text: String, fence: Number }))
    // The first transaction starts while the connection is still opening.
    await Promise.all([open(), fence.transaction(makeGrant(uniqueName(), 1)), Note.init()])
    const { _id } = await Note.create({ text: 'first' })
    const grant = makeGrant(uniqueName(), 1)

    const transactionEnded = deferred()
    let lateWrite: Promise<unknown> | undefined
    const failingTransaction = fence.transaction(grant, async () => {
      await Note.create({ text: 'rolled back' })
      expect(await fence.updateOne(Note, grant, { _id }, { text: 'rolled back' })).toBe('written')
      lateWrite = transactionEnded.promise.then(() => Note.create({ text: 'late' }))
      throw new Error('the work failed')
    })
    await expect(failingTransaction).rejects.toThrow('the work failed')
    transactionEnded.resolve()

    await expect(lateWrite).rejects.toThrow(/session/)
    expect(await Note.find().lean()).toMatchObject([{ text: 'first' }])
  })
}
