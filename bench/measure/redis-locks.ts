// Builds the comparison of locks on one Redis deployment, which can be local, distant or a Cluster.
import { randomUUID } from 'node:crypto'
import { redisStore } from 'holdfast/redis'
import type { Redis } from 'ioredis5'
import { type Comparison, type Defer, MANY, ONE, PEER, type RateSubject } from '../harness/benchmark.js'
import { peers } from '../peers/index.js'
import type { Peer } from '../peers/library.js'
import { redlockUniversal, redlockUniversalLean } from '../peers/redlock-universal.js'
import { acquireSubject, holdSubject, TTL_MS, workerKey } from './locks.js'
import type { Connect } from './redis.js'
import { type RedisWithUnlock, withUnlock } from './unlock.js'

/** On one server, redlock-universal has a faster mode than its default. */
const peersInFastestMode = peers.map((peer) => (peer === redlockUniversal ? redlockUniversalLean : peer))

/** `variants` are additional rows for other configurations of Holdfast. */
export function redisLocks(connect: Connect, variants: readonly RateSubject[] = []): Comparison {
  const openStore = async (defer: Defer) => redisStore(await connect(defer))
  return {
    columns: [ONE, MANY],
    baseline: { name: 'SET NX, delete', open: async (defer) => setNx(withUnlock(await connect(defer))) },
    subjects: [
      acquireSubject(openStore),
      holdSubject(openStore),
      ...variants,
      ...peersInFastestMode.map((peer, i) => peerSubject(peer, i, async (defer) => [await connect(defer)])),
    ],
  }
}

/** The usual `SET NX` lock, which has no fencing token. */
const setNx = (client: RedisWithUnlock) => async (worker: number, n: number) => {
  const key = workerKey('raw', worker, n)
  const claim = randomUUID()
  if ((await client.set(key, claim, 'PX', TTL_MS, 'NX')) !== 'OK') throw new Error('not granted')
  await client.unlock(key, claim)
}

/** `index` keeps the keys of the peers apart. */
export function peerSubject(peer: Peer, index: number, connect: (defer: Defer) => Promise<Redis[]>): RateSubject {
  return {
    name: peer.name,
    ...PEER,
    async open(defer) {
      const locks = await peer.open(await connect(defer))
      const prefix = `peer${index}`
      return (worker, n) => locks.pair(workerKey(prefix, worker, n), TTL_MS)
    },
  }
}
