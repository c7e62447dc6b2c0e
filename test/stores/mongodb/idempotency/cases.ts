// The tests of idempotency records, which run on one member and on three.
import type { ClientSession, Db } from 'mongodb'
import { expect, it } from 'vitest'
import { mongodbRecords } from '../../../../src/stores/mongodb/index.js'
import { beginOrThrow, makeBeginRequest } from '../../../idempotency/record-cases.js'
import { defineRecordTests } from '../../../idempotency/run-cases.js'
import { defineOnceInTransactionTests } from '../../../idempotency/transaction-cases.js'
import { realSleep } from '../../../servers/waiting.js'
import { createLenientClock } from '../../shared/sql/timing.js'
import { type MongodbFixture, stringIdCollection, uniqueName } from '../harness.js'

export function defineRecordsTests(h: MongodbFixture): void {
  defineRecordTests('mongodb', () => {
    const collection = uniqueName()
    const open = () => mongodbRecords(h.db, { collection, clock: createLenientClock() })
    const [records, other] = [open(), open()]
    const close = async () => void (await Promise.all([records.close(), other.close()]))
    return { records, other, unitMs: 300_000, passMs: (ms) => age(h.db, collection, ms), close }
  })

  it("a run expires by the server's clock, although nothing is written meanwhile", async () => {
    const records = mongodbRecords(h.db, { collection: uniqueName() })
    h.defer(() => records.close())
    await beginOrThrow(records, makeBeginRequest({ ttlMs: 500 }))
    await realSleep(1_000)
    expect(await records.begin(makeBeginRequest())).toMatchObject({ is: 'unknown' })
  })

  defineOnceInTransactionTests<ClientSession>('mongodb', async () => {
    const accounts = stringIdCollection(h.db, uniqueName())
    await accounts.insertOne({ _id: 'a', balance: 1000 })
    const records = mongodbRecords(h.db, { collection: uniqueName() })
    const outside = h.db.client.startSession()
    return {
      records,
      transaction: (body) => h.db.client.withSession((session) => session.withTransaction(body)),
      debit: async (session) => void (await accounts.updateOne({}, { $inc: { balance: -100 } }, { session })),
      readBalance: async () => (await accounts.findOne())?.balance,
      nonTransaction: outside,
      close: () => outside.endSession().then(() => records.close()),
    }
  })
}

/** Moves the expiries of all records back, as if this time had passed. */
async function age(db: Db, collection: string, ms: number): Promise<void> {
  const records = stringIdCollection(db, collection)
  for (const { _id, state } of await records.find({ state: { $type: 'string' } }).toArray()) {
    const record = JSON.parse(state)
    record.keepMs -= ms
    if (record.state === 'running') record.runEndsMs -= ms
    const aged = { state: JSON.stringify(record), keepMs: record.keepMs }
    await records.updateOne({ _id }, { $set: aged }, { writeConcern: { w: 'majority' } })
  }
}
