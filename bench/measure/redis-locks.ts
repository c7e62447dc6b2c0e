// Builds the comparison of locks on one Redis deployment, which can be local, distant or a Cluster.
import { randomUUID } from 'node:crypto'
import { redisStore } from 'holdfast/redis'
import type { Redis } from 'ioredis5'
import { type Comparison, type Defer, HOLDFAST, MANY, ONE, PEER, type RateSubject } from '../harness/benchmark.js'
import { peers } from '../peers/index.js'
import type { Peer } from '../peers/library.js'
import { redlockUniversal, redlockUniversalLean } from '../peers/redlock-universal.js'
import { redlock5, sesame } from '../peers/redlock5.js'
import { acquireSubject, bareRowName, holdSubject, TTL_MS, workerKey } from './locks.js'
import type { Connect } from './redis.js'
import { type RedisWithUnlock, withUnlock } from './unlock.js'

/** On one server, redlock-universal has a faster mode than its default. */
const peersInFastestMode = peers.map((peer) => (peer === redlockUniversal ? redlockUniversalLean : peer))

/** The libraries that pass an `AbortSignal` to the work. Each creates it whether or not the work reads it. */
const peersWithSignal: readonly Peer[] = [redlock5, sesame, redlockUniversalLean]

const noWork = async () => {}

/**
 * Each library that offers an `AbortSignal` runs the call that provides it, and the others acquire and release.
 * `variants` are additional rows for other calls or configurations of Holdfast.
 */
export function redisLocks(connect: Connect, variants: readonly RateSubject[] = []): Comparison {
  const connectPeer = async (defer: Defer) => [await connect(defer)]
  return {
    columns: [ONE, MANY],
    baseline: { name: 'SET NX, delete', open: async (defer) => setNx(withUnlock(await connect(defer))) },
    subjects: [
      holdSubject(async (defer) => redisStore(await connect(defer))),
      ...variants,
      ...peersInFastestMode.map((peer, i) =>
        (peersWithSignal.includes(peer) ? peerHoldSubject : peerSubject)(peer, i, connectPeer),
      ),
    ],
  }
}

export const bareHoldfast = (connect: Connect): RateSubject =>
  acquireSubject(async (defer) => redisStore(await connect(defer)), bareRowName(HOLDFAST))

/** The bare calls of the peers that offer a signal. Like Holdfast's bare call, they are not compared with any row. */
export const barePeers = (connect: Connect): RateSubject[] =>
  peersWithSignal.map((peer, i) => ({
    name: bareRowName(peer.name),
    isPeer: true,
    open: peerSubject(peer, peers.length + i, async (defer) => [await connect(defer)]).open,
  }))

/** The usual `SET NX` lock, which has no fencing token. */
const setNx = (client: RedisWithUnlock) => async (worker: number, n: number) => {
  const key = workerKey('raw', worker, n)
  const claim = randomUUID()
  if ((await client.set(key, claim, 'PX', TTL_MS, 'NX')) !== 'OK') throw new Error('not granted')
  await client.unlock(key, claim)
}

type ConnectPeer = (defer: Defer) => Promise<Redis[]>

/** Acquires and releases. `index` keeps the keys of the peers apart. */
export function peerSubject(peer: Peer, index: number, connect: ConnectPeer): RateSubject {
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

function peerHoldSubject(peer: Peer, index: number, connect: ConnectPeer): RateSubject {
  return {
    name: peer.name,
    ...PEER,
    async open(defer) {
      const locks = await peer.open(await connect(defer))
      const prefix = `peer${index}`
      return (worker, n) => locks.hold(workerKey(prefix, worker, n), TTL_MS, noWork)
    },
  }
}
