// The rows that send plain Redis commands without a library. The same code runs on ioredis, which is the baseline, on
// ioredis with auto-pipelining, and on node-redis, which pipelines by default.
import type { Cluster, Redis } from 'ioredis5'
import { type CommandParser, createClient, createCluster, defineScript } from 'redis'
import { type Call, type Defer, HOLDFAST, type RateSubject } from '../harness/benchmark.js'
import { autoPipelined, type Connect } from './redis.js'
import { UNLOCK, withUnlock } from './unlock.js'

export interface PlainRedis {
  get(key: string): Promise<string | null>
  getMany(keys: string[]): Promise<(string | null)[]>
  /** Sets a key only if it does not exist. Returns `OK` if it did so. */
  create(key: string, value: string, ttlMs: number): Promise<unknown>
  /** Sets a key only if it exists. */
  replace(key: string, value: string, ttlMs: number): Promise<unknown>
  /** Deletes a key only if it still holds the claim. Returns 1 if it did so. */
  unlock(key: string, claim: string): Promise<unknown>
}

/** Opens a row's kind of client on the server that `connect` connects to. */
export type OpenPlain = (connect: Connect, defer: Defer) => Promise<PlainRedis>

const openIoredis: OpenPlain = async (connect, defer) => {
  const client = withUnlock(await connect(defer))
  return {
    get: (key) => client.get(key),
    getMany: (keys) => client.mget(keys),
    create: (key, value, ttlMs) => client.set(key, value, 'PX', ttlMs, 'NX'),
    replace: (key, value, ttlMs) => client.set(key, value, 'PX', ttlMs, 'XX'),
    unlock: (key, claim) => client.unlock(key, claim),
  }
}

const NODE_REDIS_OPTIONS = {
  // By default, node-redis starts a timer for each command, which ioredis does not.
  commandOptions: { timeout: 0 },
  scripts: {
    unlock: defineScript({
      SCRIPT: UNLOCK,
      NUMBER_OF_KEYS: 1,
      parseCommand(parser: CommandParser, key: string, claim: string) {
        parser.pushKey(key)
        parser.push(claim)
      },
      transformReply: (reply: unknown) => reply,
    }),
  },
}

const addressOf = ({ options }: Redis) => ({ url: `redis://${options.host}:${options.port}` })

const openNodeRedis: OpenPlain = async (connect, defer) => {
  const ioredis = await connect(defer)
  const client = ioredis.isCluster
    ? createCluster({ ...NODE_REDIS_OPTIONS, rootNodes: (ioredis as unknown as Cluster).nodes().map(addressOf) })
    : createClient({ ...NODE_REDIS_OPTIONS, ...addressOf(ioredis) })
  await client.connect()
  defer(() => client.destroy())
  const set = (condition: 'NX' | 'XX') => (key: string, value: string, ttlMs: number) =>
    client.set(key, value, { expiration: { type: 'PX', value: ttlMs }, condition })
  return {
    get: (key) => client.get(key),
    getMany: (keys) => client.mGet(keys),
    create: set('NX'),
    replace: set('XX'),
    unlock: (key, claim) => client.unlock(key, claim),
  }
}

/** Returns the baseline, and its alternatives to the row `against`. */
export function handWritten(
  baselineName: string,
  createCall: (openPlain: OpenPlain, defer: Defer) => Promise<Call>,
  against = HOLDFAST,
): { baseline: RateSubject; alternatives: RateSubject[] } {
  const openPipelined: OpenPlain = (connect, defer) => openIoredis(autoPipelined(connect), defer)
  return {
    baseline: { name: baselineName, open: (defer) => createCall(openIoredis, defer) },
    alternatives: [
      { name: 'plain, auto-pipelined', against, open: (defer) => createCall(openPipelined, defer) },
      { name: 'plain, node-redis', against, open: (defer) => createCall(openNodeRedis, defer) },
    ],
  }
}
