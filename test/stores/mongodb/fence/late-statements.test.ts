// A write of Mongoose that outlives its transaction must reject. One branch of a `Promise.all` fails the transaction,
// while a second keeps writing during the rollback, and a third writes after it.
import { Schema } from 'mongoose'
import { expect, it } from 'vitest'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { replicaSetUrl } from '../../../servers/mongodb.js'
import { observeLateWrite } from '../../shared/sql/late-table.js'
import { makeGrant, mongodbFixtureForSuite, uniqueName } from '../harness.js'

const fixture = mongodbFixtureForSuite()

it.each([false, true])(
  'Mongoose rejects a write that outlives its transaction, with transactionAsyncLocalStorage: %s',
  async (transactionAsyncLocalStorage) => {
    const { mongoose, connection } = fixture.createMongoose({ transactionAsyncLocalStorage })
    // With one connection, the abort runs between two writes of the branch.
    await mongoose.connect(replicaSetUrl([fixture.server]), { maxPoolSize: 1 })
    const fence = mongodbFence(connection)
    const Note = mongoose.model(uniqueName(), new Schema({}))
    await Promise.all([fence.install(), Note.init()])

    const failure = new Error('another branch has failed')
    let writesDuringRollback = Promise.resolve<unknown>(undefined)
    let writeAfterRollback = Promise.resolve<unknown>(undefined)
    const transaction: Promise<unknown> = connection.transaction(async (session) => {
      await fence.admit(session, makeGrant(uniqueName(), 1))
      const write = () => Note.create([{}], transactionAsyncLocalStorage ? {} : { session })
      writesDuringRollback = write().then(write).then(write)
      writeAfterRollback = transaction.catch(write)
      return Promise.all([writesDuringRollback, writeAfterRollback, Promise.reject(failure)])
    })
    await expect(transaction).rejects.toBe(failure)

    const isStored = async () => (await Note.countDocuments()) > 0
    expect(await observeLateWrite(writesDuringRollback, isStored)).toBe('rejects')
    expect(await observeLateWrite(writeAfterRollback, isStored)).toBe('rejects')
  },
)
