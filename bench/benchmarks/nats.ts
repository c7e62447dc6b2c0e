// Measures acquiring and releasing an uncontended lock in NATS. The baseline is two writes, each conditional on the
// revision of the previous one.
import { randomUUID } from 'node:crypto'
import { natsStore } from 'holdfast/nats'
import { NatsServer } from '../../test/servers/nats.js'
import { type Call, type Defer, MANY, ONE, type Rates } from '../harness/benchmark.js'
import { acquireSubject, workerKey } from '../measure/locks.js'
import { natsBucket } from '../measure/nats.js'

let server: Promise<NatsServer> | undefined

async function openBucket(defer: Defer) {
  server ??= NatsServer.start()
  return (await natsBucket(defer, await server)).bucket
}

async function twoWrites(defer: Defer): Promise<Call> {
  const bucket = await openBucket(defer)
  const revisions = new Map<string, number>()
  return async (worker, n) => {
    const key = workerKey('raw', worker, n)
    const acquiredRevision = await bucket.put(key, randomUUID(), { previousSeq: revisions.get(key) ?? 0 })
    revisions.set(key, await bucket.put(key, '', { previousSeq: acquiredRevision }))
  }
}

export default {
  title: 'Acquire and release in NATS, one server',
  seconds: 0.56,
  comparisons: [
    {
      columns: [ONE, MANY],
      baseline: { name: 'two conditional writes', open: twoWrites },
      subjects: [acquireSubject(async (defer) => natsStore(await openBucket(defer)))],
    },
  ],
} satisfies Rates
