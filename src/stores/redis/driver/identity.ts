// Reads from INFO which server this is, and for how long it has run. Some Redis-compatible servers lack a field.
import { StoreError } from '../../../core/errors.js'
import { isCommandUnavailable } from './failure.js'
import type { Server } from './server.js'

/**
 * The fields of INFO that identify a server, in order of preference. A primary and its replicas hold the same data, so
 * they should count as one server. They have the same replication id, whereas each process has its own run id.
 */
const ID_FIELDS = [
  ['replication', 'master_replid'],
  ['server', 'run_id'],
] as const

/** An id that a server shares only with its replicas. `fallbackId` is used if the server reports no id. */
export async function readServerId(server: Server, fallbackId: string): Promise<string> {
  for (const [section, field] of ID_FIELDS) {
    const ids = (await server.readInfoField(section, field)).filter((id) => /[^0]/.test(id)) // some proxies give zeros
    if (ids.length > 0) return `redis ${ids.sort()[0]}`
  }
  return `redis ${fallbackId}`
}

/**
 * Identifies a server's data by its run id plus its replication id. The run id changes with a restart. The replication
 * id changes with a promotion, or with a restore from another server. Empty if the server hides both ids.
 *
 * `sendInfo` sends INFO as a plain command, because some managed services reject it in scripts.
 */
export async function readHistoryId(sendInfo: (section: string) => Promise<unknown>): Promise<string> {
  const readId = async ([section, field]: readonly [string, string]): Promise<string> => {
    const text = await sendInfo(section).catch((error) => (isCommandUnavailable(error) ? '' : Promise.reject(error)))
    return new RegExp(`${field}:0*([0-9a-fA-F]*)`).exec(String(text))?.[1] ?? ''
  }
  return (await Promise.all(ID_FIELDS.toReversed().map(readId))).join('')
}

/** How long the server has run at least. In a Cluster, the shortest uptime counts. */
export async function readUptimeMs(server: Server): Promise<number> {
  const uptimesInSeconds = await server.readInfoField('server', 'uptime_in_seconds')
  if (uptimesInSeconds.includes(''))
    throw new StoreError(
      'this server reports no uptime_in_seconds in INFO, so the quorum cannot detect its restarts: remove waitAfterLossMs',
      { outcome: 'none', permanent: true },
    )

  // Redis subtracts timestamps in whole seconds, so its uptime can be almost one second too long.
  return Math.max(0, Math.min(...uptimesInSeconds.map(Number)) - 1) * 1_000
}
