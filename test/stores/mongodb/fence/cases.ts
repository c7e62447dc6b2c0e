// The tests of fenced transactions, which run on one member and on three.
import type { ClientSession } from 'mongodb'
import { Schema } from 'mongoose'
import { expect, it } from 'vitest'
import { deferred } from '../../../../src/core/deferred.js'
import { StaleTokenError } from '../../../../src/index.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { failCommand, type MongodbFixture, makeGrant, stringIdCollection, uniqueName } from '../harness.js'

export function defineFenceTests(h: MongodbFixture): void {
  const registers = (db = h.db) => stringIdCollection(db, 'registers')
  const storedValue = async (_id: string) => (await registers().findOne({ _id }))?.value
  const set = (_id: string, value: string, session: ClientSession, db = h.db) =>
    registers(db).updateOne({ _id }, { $set: { value } }, { session, upsert: true })
  const inOwn = <T>(body: (session: ClientSession) => Promise<T>) =>
    h.db.client.withSession((session) => session.withTransaction(body))

  /** The two ways to run a fenced transaction. */
  const WAYS = {
    transaction: <T>(grant: Grant | Grant[], work: (session: ClientSession) => Promise<T>) =>
      mongodbFence(h.db).transaction(grant, work),
    admit: <T>(grant: Grant | Grant[], work: (session: ClientSession) => Promise<T>) =>
      inOwn(async (session) => {
        await mongodbFence(h.db).admit(session, grant)
        return work(session)
      }),
  }

  it('the first fenced transactions of a database all commit, although their collection is missing', async () => {
    const fence = mongodbFence(h.db, { collection: uniqueName() })
    await h.db.createCollection('registers')
    await Promise.all(Array.from({ length: 6 }, () => fence.transaction(makeGrant(uniqueName(), 1))))
  })

  for (const [way, fenced] of Object.entries(WAYS)) {
    const write = (grant: Grant, value: string) => fenced(grant, (session) => set(grant.key, value, session))

    it(`${way}: a lower token, and the same token of another claim, are rejected before the work`, async () => {
      const key = uniqueName()
      await write(makeGrant(key, 2), 'new')
      // Each attempt reads another of the resource's documents.
      for (let n = 0; n < 16; n++) await expect(write(makeGrant(key, 1), 'old')).rejects.toThrow(StaleTokenError)
      await expect(write({ ...makeGrant(key, 2), claim: 'other' }, 'twin')).rejects.toMatchObject({ admitted: 2 })
      expect(await storedValue(key)).toBe('new')
    })

    it(`${way}: an error of the work rolls back its writes and the token`, async () => {
      const key = uniqueName()
      const failing = fenced(makeGrant(key, 3), (session) => set(key, 'x', session).then(() => Promise.reject('mine')))
      await expect(failing).rejects.toBe('mine')
      expect(await storedValue(key)).toBe(undefined)
      await write(makeGrant(key, 2), 'second')
    })

    it(`${way}: the next holder waits for an open transaction of the old one, and sees its write`, async () => {
      const key = uniqueName()
      await write(makeGrant(key, 1), 'first')
      let next: Promise<unknown> | undefined
      const conflicts = async () => (await h.server.adminCommand({ serverStatus: 1 })).transactions.totalAborted
      await fenced(makeGrant(key, 1), async (session) => {
        const before = await conflicts()
        next = fenced(makeGrant(key, 2), (own) => registers().findOne({ _id: key }, { session: own }))
        await waitUntil('a conflict', async () => (await conflicts()) > before)
        await set(key, 'last write', session)
      })
      expect(await next).toMatchObject({ value: 'last write' })
    })

    it(`${way}: a new holder gets in while the transactions of the old one overlap without a gap`, async () => {
      const key = uniqueName()
      const old = mongodbFence(h.db)
      await old.transaction(makeGrant(key, 1))
      // Each transaction stays open until the next one has been admitted or rejected.
      const chain = (entered: () => void): Promise<unknown> => {
        let next: Promise<unknown> | undefined
        const own = old.transaction(makeGrant(key, 1), async () => {
          entered()
          await new Promise<void>((resolve) => {
            next = chain(resolve)
          })
        })
        return own.then(
          () => next,
          (error) => entered() ?? error,
        )
      }
      const started = deferred()
      const ended = chain(started.resolve)
      await started.promise
      await write(makeGrant(key, 2), 'new')
      expect(await ended).toBeInstanceOf(StaleTokenError)
    })

    it(`${way}: several grants are admitted together or not at all, and a grant with a limit never`, async () => {
      const [a, b] = [uniqueName(), uniqueName()]
      const admit = (...grants: Grant[]) => fenced(grants, async () => {})
      await Promise.all([admit(makeGrant(a, 1), makeGrant(b, 1)), admit(makeGrant(b, 1), makeGrant(a, 1))])
      await admit(makeGrant(b, 3))
      await expect(admit(makeGrant(a, 2), makeGrant(b, 2))).rejects.toThrow(StaleTokenError)
      await admit(makeGrant(a, 1))
      await expect(admit({ ...makeGrant(a, 5), limit: 2 })).rejects.toThrow(/grant.limit/)
    })
  }

  it('sixteen transactions of one holder are open at once, also if they are its first', async () => {
    const [fence, grant] = [mongodbFence(h.db), makeGrant(uniqueName(), 1)]
    let open = 0
    const meet = () => {
      open++
      return waitUntil('sixteen open transactions', () => open === 16)
    }
    await Promise.all(Array.from({ length: 16 }, () => fence.transaction(grant, meet)))
  })

  it('the work runs once if it meets a write conflict, and once if the server has aborted its transaction', async () => {
    const [fence, key] = [mongodbFence(h.db), uniqueName()]
    let runs = 0
    const conflicting = fence.transaction(makeGrant(key, 1), async (session) => {
      runs++
      await registers().insertOne({ _id: key, value: 'outside' })
      await set(key, 'inside', session)
    })
    await expect(conflicting).rejects.toMatchObject({ codeName: 'WriteConflict' })
    const swallowing = fence.transaction(makeGrant(key, 1), async (session) => {
      runs++
      await registers()
        .insertOne({ _id: key }, { session })
        .catch(() => {})
    })
    await expect(swallowing).rejects.toMatchObject({ outcome: 'none', message: expect.stringContaining('rolled') })
    expect(runs).toBe(2)
  })

  it.each(['returns', 'throws'])('a write never lands after the work %s, even with one connection', async (ending) => {
    const db = h.connect({ maxPoolSize: 1 })
    const key = uniqueName()
    const outcomes: Promise<unknown>[] = []
    const writeOn = async (session: ClientSession, branch: number) => {
      for (let n = 0; ; n++) await registers(db).insertOne({ _id: `${key} ${branch} ${n}`, key }, { session })
    }
    let isCommitted = true
    await mongodbFence(db)
      .transaction(makeGrant(key, 1), async (session) => {
        for (const branch of [1, 2, 3]) outcomes.push(writeOn(session, branch).catch((error) => error))
        if (ending === 'throws') throw new Error('another branch has failed')
      })
      .catch(() => {
        isCommitted = false
      })
    const landed = await registers().countDocuments({ key })
    for (const outcome of await Promise.all(outcomes)) expect(outcome).toBeInstanceOf(Error)
    expect(await registers().countDocuments({ key })).toBe(isCommitted ? landed : 0)
  })

  it('work that ends the transaction itself is reported', async () => {
    const ending = mongodbFence(h.db).transaction(makeGrant(uniqueName(), 1), (session) => session.abortTransaction())
    await expect(ending).rejects.toThrow('ended the fenced transaction itself')
  })

  it('a commit is repeated if the driver has used up its attempts, and reports a network error without a label', async () => {
    const appName = uniqueName()
    const failCommands = ['commitTransaction']
    let runs = 0
    const committing = mongodbFence(h.connect({ appName, maxAdaptiveRetries: 0 })).transaction(
      makeGrant(uniqueName(), 1),
      async () => {
        h.defer(await failCommand(h.server, { times: 2 }, { appName, failCommands, closeConnection: true }))
        return ++runs
      },
    )
    expect(await committing).toBe(1)
  })

  it('the check and the commit are repeated after lost connections, and the work runs once', async () => {
    const appName = uniqueName()
    const fence = mongodbFence(h.connect({ appName }))
    const lose = (command: string, times: number) =>
      failCommand(h.server, { times }, { appName, failCommands: [command], closeConnection: true })
    let runs = 0
    h.defer(await lose('findAndModify', 1))
    expect(await fence.transaction(makeGrant(uniqueName(), 1), () => ++runs)).toBe(1)
    await lose('commitTransaction', 5)
    expect(await fence.transaction(makeGrant(uniqueName(), 1), () => ++runs)).toBe(2)
  })

  it('a commit is repeated after a write concern timeout, and a late write stays out', async () => {
    const [appName, key] = [uniqueName(), uniqueName()]
    const db = h.connect({ appName, monitorCommands: true })
    const writeConcernError = { code: 64, errmsg: 'waiting for replication timed out' }
    h.defer(
      await failCommand(h.server, { times: 2 }, { appName, failCommands: ['commitTransaction'], writeConcernError }),
    )
    let late: Promise<unknown> | undefined
    await mongodbFence(db).transaction(makeGrant(key, 1), async (session) => {
      await set(key, 'in time', session, db)
      let commits = 0
      db.client.on('commandStarted', ({ commandName }) => {
        if (commandName === 'commitTransaction' && ++commits === 2) late = set(key, 'late', session, db).catch(Object)
      })
    })
    expect(await late).toBeInstanceOf(Error)
    expect(await storedValue(key)).toBe('in time')
  })

  it('concurrent fenced transactions commit after their database was dropped, and run their work once', async () => {
    const db = h.db.client.db(uniqueName())
    const fence = mongodbFence(db)
    for (const _ of ['before', 'after']) {
      let runs = 0
      const meet = () => {
        runs++
        return waitUntil('three open transactions', () => runs === 3)
      }
      await Promise.all(['a', 'b', 'c'].map((key) => fence.transaction(makeGrant(key, 1), meet)))
      expect(runs).toBe(3)
      await db.dropDatabase()
    }
  })

  it('admit rejects a session without a transaction, a session of another client, and what is no session', async () => {
    const [fence, grant] = [mongodbFence(h.db), makeGrant(uniqueName(), 1)]
    await h.db.client.withSession(async (session) => {
      await expect(fence.admit(session, grant)).rejects.toThrow('with an open transaction')
    })
    await expect(fence.admit(h.db as never, grant)).rejects.toMatchObject({ option: 'session' })
    await expect(inOwn((session) => mongodbFence(h.connect()).admit(session, grant))).rejects.toThrow(
      'of the same client',
    )
  })

  it('admit stores the token under `resource`', async () => {
    const [fence, resource] = [mongodbFence(h.db), uniqueName()]
    await inOwn((session) => fence.admit(session, makeGrant(uniqueName(), 2), { resource }))
    await expect(inOwn((session) => fence.admit(session, makeGrant(uniqueName(), 1), { resource }))).rejects.toThrow(
      resource,
    )
  })

  it('a client with w: 0, secondary reads and wrapped numbers is fenced too', async () => {
    const db = h.connect({ w: 0, readPreference: 'secondary', promoteValues: false, promoteLongs: false })
    const [fence, key] = [mongodbFence(db), uniqueName()]
    await fence.transaction(makeGrant(key, 2 ** 52), (session) => set(key, 'new', session, db))
    await fence.transaction(makeGrant(key, 2 ** 52))
    await expect(fence.transaction(makeGrant(key, 2 ** 52 - 1))).rejects.toThrow(StaleTokenError)
    expect(await storedValue(key)).toBe('new')
  })

  it('with transactionAsyncLocalStorage, models join the transaction, and a late write of a model is rejected', async () => {
    const { odm, connection, open } = h.createMongoose({ transactionAsyncLocalStorage: true })
    const fence = mongodbFence(connection)
    const Note = odm.model(uniqueName(), new Schema({ text: String, fence: Number }))
    await Promise.all([open(), fence.transaction(makeGrant(uniqueName(), 1)), Note.init()])
    const { _id } = await Note.create({ text: 'first' })
    const grant = makeGrant(uniqueName(), 1)
    const ended = deferred()
    let late: Promise<unknown> | undefined
    const failing = fence.transaction(grant, async () => {
      await Note.create({ text: 'rolled back' })
      expect(await fence.updateOne(Note, grant, { _id }, { text: 'rolled back' })).toBe('written')
      late = ended.promise.then(() => Note.create({ text: 'late' }))
      throw new Error('mine')
    })
    await expect(failing).rejects.toThrow('mine')
    ended.resolve()
    await expect(late).rejects.toThrow(/session/)
    expect(await Note.find().lean()).toMatchObject([{ text: 'first' }])
  })
}
