// Finds out why a Redis that answers reads would refuse a lock.
//
// The server is sent a write that changes nothing, which it rejects for the same reasons as an acquire: it is full, is a
// replica, cannot save, or has too few replicas. For a user who may not write, INFO and PING show most of those states.
import { findUnsafePolicy } from '../driver/eviction.js'
import { errorCodeOf, toStoreError, unwrapStoreError } from '../driver/failure.js'
import type { ServerInfo } from '../driver/info.js'
import { buildScript } from '../driver/script.js'
import type { Server } from '../driver/server.js'
import { hashTagPerShard } from '../driver/shards.js'
import { hasHashTag } from '../driver/slot.js'

const LABEL = 'a health check'
/** Writing no bytes neither creates the key, nor reaches the replicas or the append-only file. */
const EMPTY_WRITE_SCRIPT = "return redis.call('SETRANGE', KEYS[1], '0', '')"

/** The options of the store by which Holdfast itself refuses locks. */
export interface RefusalRules {
  readonly replicas: number
  readonly safePolicies: RegExp | undefined
}

/** `doctor` gives the same advice. */
export const REDIS_REFUSALS = {
  replica: 'a replica rejects writes: connect to the primary',
  cannotSave: 'the server cannot save and rejects writes: check its log and its disk',
  full: 'the server has reached maxmemory: raise it, or free memory',
  belowMinReplicas: 'writes fail with NOREPLICAS: connect replicas, or lower min-replicas-to-write',
} as const

const REFUSAL_BY_CODE: Readonly<Record<string, string>> = {
  READONLY: REDIS_REFUSALS.replica,
  MISCONF: REDIS_REFUSALS.cannotSave,
  OOM: REDIS_REFUSALS.full,
  NOREPLICAS: REDIS_REFUSALS.belowMinReplicas,
}
/** An ACL forbids the write, or a managed service does not offer its command. Neither says anything about locks. */
const UNAVAILABLE_CODES: readonly string[] = ['NOPERM', 'ERR']

const isReplica = (info: ServerInfo): boolean => info.get('role') === 'slave'
export const hasFailedToSave = (info: ServerInfo): boolean => info.get('aof_last_write_status') === 'err'

/** A server that evicts makes room instead. Buffers for replicas and the append-only file do not count. */
export function isFull(info: ServerInfo): boolean {
  const limit = Number(info.get('maxmemory'))
  const used = Number(info.get('used_memory')) - Number(info.get('mem_not_counted_for_evict') ?? 0)
  return limit > 0 && used > limit && info.get('maxmemory_policy') === 'noeviction'
}

/** In a Cluster, each shard is asked, because any of them can refuse the locks whose keys it has. */
export async function findRefusal(server: Server, redisKey: string, rules: RefusalRules): Promise<string | undefined> {
  const { driver } = server
  try {
    const hasShards = driver.cluster && !hasHashTag(redisKey)
    const tags = hasShards ? hashTagPerShard(await driver.send(redisKey, ['cluster', 'slots']), redisKey) : ['']
    const reasons = await Promise.all(tags.map((tag) => askShard(server, redisKey + tag, rules)))
    return reasons.find((reason) => reason !== undefined)
  } catch (error) {
    throw toStoreError(error, LABEL, false, driver.advice)
  }
}

async function askShard(server: Server, key: string, rules: RefusalRules): Promise<string | undefined> {
  const [code, info] = await Promise.all([
    tryEmptyWrite(server, key),
    server.readInfo(server.driver.cluster ? key : undefined),
  ])
  const serverRefusal =
    code === undefined ? undefined : (REFUSAL_BY_CODE[code] ?? (await findServerRefusal(server, key, info)))
  return serverRefusal ?? findOwnRefusal(info, rules)
}

/** Resolves with the code of the server's refusal, if any. Rejects if a read would have failed too. */
async function tryEmptyWrite(server: Server, key: string): Promise<string | undefined> {
  try {
    await server.run(LABEL, buildScript(EMPTY_WRITE_SCRIPT), [key], [])
    return undefined
  } catch (error) {
    const code = errorCodeOf(unwrapStoreError(error)) ?? ''
    if (code in REFUSAL_BY_CODE || UNAVAILABLE_CODES.includes(code)) return code
    throw error
  }
}

/** INFO shows a failed snapshot, but not whether that stops writes. If it does, the server also rejects PING. */
async function isStoppedBySnapshot({ driver }: Server, key: string, info: ServerInfo): Promise<boolean> {
  if (info.get('rdb_last_bgsave_status') === 'ok') return false
  return driver.send(key, ['ping']).then(
    () => false,
    (error: unknown) => errorCodeOf(error) === 'MISCONF',
  )
}

async function findServerRefusal(server: Server, key: string, info: ServerInfo): Promise<string | undefined> {
  const { driver } = server
  // A Cluster client may send INFO to a replica.
  if (isReplica(info) && !driver.cluster) {
    driver.replaceClient?.() // After a failover, the address leads to the new primary.
    return REDIS_REFUSALS.replica
  }
  if (hasFailedToSave(info) || (await isStoppedBySnapshot(server, key, info))) return REDIS_REFUSALS.cannotSave
  if (isFull(info)) return REDIS_REFUSALS.full
  // The field exists only if `min-replicas-to-write` is set.
  return info.get('min_slaves_good_slaves') === '0' && !isReplica(info) ? REDIS_REFUSALS.belowMinReplicas : undefined
}

function findOwnRefusal(info: ServerInfo, { replicas, safePolicies }: RefusalRules): string | undefined {
  const policy = findUnsafePolicy(info, safePolicies)
  if (policy !== undefined)
    return `this Redis can evict Holdfast's keys (${policy}), which lets work run twice: set maxmemory-policy to noeviction, or set allowEviction to true to accept that risk`

  const connected = Number(info.get('connected_slaves'))
  if (connected < replicas && !isReplica(info))
    return `the replicas option is ${replicas}, but the number of connected replicas is ${connected}: connect more, or lower the option`
  return undefined
}
