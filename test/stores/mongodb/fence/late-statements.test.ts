// Checks the row of Mongoose in the table "Writes after a rollback" of docs/guides/orms.md.
import { Schema } from 'mongoose'
import { expect, it } from 'vitest'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { replicaSetUrl } from '../../../servers/mongodb.js'
import { observeLateWrite, readLateWriteTable } from '../../shared/sql/late-table.js'
import { makeGrant, mongodbFixtureForSuite, uniqueName } from '../harness.js'

const h = mongodbFixtureForSuite()
const cell = readLateWriteTable().get('Mongoose')?.branch

it.each([false, true])(
  `Mongoose ${cell} a write of a branch that outlives the transaction, with transactionAsyncLocalStorage: %s`,
  async (transactionAsyncLocalStorage) => {
    const { odm, connection } = h.createMongoose({ transactionAsyncLocalStorage })
    // With one connection, the abort runs between two writes of the branch.
    await odm.connect(replicaSetUrl([h.server]), { maxPoolSize: 1 })
    const fence = mongodbFence(connection)
    const Note = odm.model(uniqueName(), new Schema({}))
    await Promise.all([fence.install(), Note.init()])
    const failure = new Error('another branch has failed')
    let [during, after] = [Promise.resolve<unknown>(undefined), Promise.resolve<unknown>(undefined)]
    const running: Promise<unknown> = connection.transaction(async (session) => {
      await fence.admit(session, makeGrant(uniqueName(), 1))
      const write = () => Note.create([{}], transactionAsyncLocalStorage ? {} : { session })
      during = write().then(write).then(write)
      after = running.catch(write)
      return Promise.all([during, after, Promise.reject(failure)])
    })
    await expect(running).rejects.toBe(failure)
    const isStored = async () => (await Note.countDocuments()) > 0
    expect([await observeLateWrite(during, isStored), await observeLateWrite(after, isStored)]).toEqual([cell, cell])
  },
)
