// The tests of idempotency records, which run on one member and on three.
import type { ClientSession } from 'mongodb'
import { mongodbRecords } from '../../../../src/stores/mongodb/index.js'
import { runRecordCases } from '../../../idempotency/run-cases.js'
import { runTransactionCases } from '../../../idempotency/transaction-cases.js'
import { pass } from '../../../servers/waiting.js'
import { fresh, type Harness, named } from '../harness.js'

export function recordsCases(h: Harness): void {
  runRecordCases(
    'mongodb',
    async () => {
      const collection = fresh()
      const open = () => mongodbRecords(h.db, { collection })
      await h.db.collection(collection).createIndex({ keepMs: 1 }) // outside the times that a case measures
      const [records, other] = [open(), open()]
      const close = async () => void (await Promise.all([records.close(), other.close()]))
      return { records, other, unitMs: 3_000, passMs: pass, close }
    },
    { concurrent: true },
  )

  runTransactionCases<ClientSession>('mongodb', async () => {
    const accounts = named(h.db, fresh())
    await accounts.insertOne({ _id: 'a', balance: 1000 })
    const records = mongodbRecords(h.db, { collection: fresh() })
    const outside = h.db.client.startSession()
    return {
      records,
      transaction: (body) => h.db.client.withSession((session) => session.withTransaction(body)),
      effect: async (session) => void (await accounts.updateOne({}, { $inc: { balance: -100 } }, { session })),
      balance: async () => (await accounts.findOne())?.balance,
      outside,
      close: () => outside.endSession().then(() => records.close()),
    }
  })
}
