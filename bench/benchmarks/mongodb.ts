// Measures acquiring and releasing an uncontended lock in MongoDB. The baseline is the simplest lock that issues a
// fencing token: two writes that each wait for a majority.
import { randomUUID } from 'node:crypto'
import { mongodbStore } from 'holdfast/mongodb'
import { type Call, type Defer, MANY, ONE, type Rates } from '../harness/benchmark.js'
import { acquireSubject, TTL_MS, workerKey } from '../measure/locks.js'
import { mongodbDb } from '../measure/mongodb.js'

interface Lease {
  _id: string
  token: number
  claim: string
  expiresMs: number
}

async function twoWrites(defer: Defer): Promise<Call> {
  const leases = (await mongodbDb(defer)).collection<Lease>('naive_leases', { writeConcern: { w: 'majority' } })
  return async (worker, n) => {
    const [_id, claim] = [workerKey('raw', worker, n), randomUUID()]
    const granted = await leases.findOneAndUpdate(
      { _id, expiresMs: { $lt: Date.now() } },
      { $set: { claim, expiresMs: Date.now() + TTL_MS }, $inc: { token: 1 } },
      { upsert: true, returnDocument: 'after' },
    )
    if (granted?.claim !== claim) throw new Error('not granted')
    const { matchedCount } = await leases.updateOne({ _id, claim }, { $set: { expiresMs: 0 } })
    if (matchedCount !== 1) throw new Error('not released')
  }
}

export default {
  title: 'Acquire and release in MongoDB',
  seconds: 0.8,
  comparisons: [
    {
      columns: [ONE, MANY],
      sliceMs: 200, // 64 calls take longer than the default slice.
      baseline: { name: 'two majority writes', open: twoWrites },
      subjects: [acquireSubject(async (defer) => mongodbStore(await mongodbDb(defer)))],
    },
  ],
} satisfies Rates
