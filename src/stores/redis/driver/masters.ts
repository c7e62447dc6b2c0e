// Finds the masters that a scan has to visit. A Cluster client updates its list of masters only when a command is
// redirected, which SCAN never is. ioredis also drops a master from that list whenever its connection closes. So each
// shard first gets a command with a key. That command is a script, because a client may send a plain read to a replica.
import { timeMsOf } from '../leases/time.js'
import type { Driver } from './driver.js'
import { isForbidden, serverErrorOf } from './failure.js'
import type { Server } from './server.js'
import { shardTags } from './shards.js'
import { hasHashTag } from './slot.js'

/** Like `Driver.masters`, but includes each master that can have keys with `prefix`. `what` names the scan in errors. */
export async function currentMasters(server: Server, what: string, prefix: string): ReturnType<Driver['masters']> {
  const { driver } = server
  if (!driver.cluster) return driver.masters()
  const tags = hasHashTag(prefix) ? [''] : shardTags(await driver.send(prefix, ['cluster', 'slots']), prefix)
  await Promise.all(tags.map((tag) => timeMsOf(server, prefix + tag, what).catch(ignoreForbidden)))
  return driver.masters(tags.length)
}

/** A login that may use only some keys of the prefix can still scan the masters that its client knows. */
function ignoreForbidden(error: unknown): void {
  if (!isForbidden(serverErrorOf(error))) throw error
}
