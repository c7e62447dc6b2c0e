// `holdfast doctor` for etcd: checks the cluster's members, its leader, its free space and this user's permissions.
// Clock offsets do not matter here: etcd's leader alone measures ttls, and fencing tokens are etcd revisions.
//
// A `finding` gets the first rating that applies. docs/guarantees.md defines ids such as G1.
import { systemClock } from '../../../core/clock.js'
import type { EtcdConnection } from '../../../stores/etcd/driver/client.js'
import { Gateway } from '../../../stores/etcd/driver/gateway.js'
import { get, isModifiedAt, put } from '../../../stores/etcd/driver/wire.js'
import { buildNames } from '../../../stores/etcd/leases/names.js'
import { type AlarmList, adviseOnAlarms, parseAlarmNames } from '../../../stores/etcd/leases/refusal.js'
import { runTxn } from '../../../stores/etcd/leases/snapshot.js'
import { type Finding, finding, isVersionOlder, note, problem, warning } from '../../doctor/finding.js'
import { permissionsFinding } from '../../doctor/permissions.js'
import { queryMember, STATUS_PATH } from './member.js'

/** The default of --quota-backend-bytes, for versions that do not report their quota. */
const DEFAULT_QUOTA_BYTES = 2 * 1024 ** 3

interface MemberStatus {
  readonly version?: string
  /** The leader's member id. Missing or '0' if this member has no leader. */
  readonly leader?: string
  readonly dbSize?: string
  readonly dbSizeQuota?: string
  readonly header?: { readonly cluster_id?: string; readonly member_id?: string }
}

export async function diagnoseEtcd(connection: EtcdConnection, prefix = 'holdfast/'): Promise<Finding[]> {
  const { endpoints } = connection
  const results = await Promise.allSettled(
    endpoints.map((endpoint) => queryMember<MemberStatus>(connection, endpoint, STATUS_PATH)),
  )
  // A member that denies access to its status has still responded, and yields undefined.
  const responses = results.flatMap((result) => (result.status === 'fulfilled' ? [result.value] : []))
  const statuses = responses.filter((status) => status !== undefined)

  const isDenied = responses.length > 0 && statuses.length === 0
  const unlessDenied = (statusFinding: Finding): Finding => (isDenied ? deniedFinding(statusFinding) : statusFinding)
  const liveEndpoint = endpoints.find((_, i) => results[i]?.status === 'fulfilled') ?? endpoints[0] ?? ''

  return [
    endpointsFinding(endpoints, responses.length),
    unlessDenied(versionFinding(statuses)),
    unlessDenied(clusterFinding(statuses)),
    unlessDenied(leaderFinding(statuses)),
    await membersFinding(connection, liveEndpoint),
    await alarmsFinding(connection, liveEndpoint),
    unlessDenied(spaceFinding(statuses)),
    await permissionsFinding('rights of this user', () => probePermissions(connection, prefix)),
  ]
}

/**
 * Tests the permissions without writing anything. The test sends a transaction with reads and writes on the kinds of
 * keys that the store uses. The transaction's condition is never true, so these operations never run. etcd still checks
 * the permissions for them, before it evaluates the condition.
 */
async function probePermissions(connection: EtcdConnection, prefix: string): Promise<void> {
  const gateway = new Gateway(connection, systemClock)
  const { held, record, lastReleased, endedMarker, holderAndQueue } = buildNames(prefix, 'holdfast doctor')
  const success = [get(holderAndQueue), ...[held, record, lastReleased, endedMarker('')].map((key) => put(key, ''))]
  const neverTrue = isModifiedAt(held, String(Number.MAX_SAFE_INTEGER))

  try {
    await runTxn(gateway, 'a write', { compare: [neverTrue], success }, gateway.createDeadline(undefined))
  } finally {
    gateway.close()
  }
}

const deniedFinding = ({ what, touches }: Finding): Finding =>
  finding(
    what,
    'unknown: permission denied',
    touches,
    note('to check it, run doctor as an etcd user with the root role'),
  )

function endpointsFinding({ length }: readonly string[], respondingCount: number): Finding {
  const advice =
    'a request to a member that is down must time out before the next member is tried: restart the member, or remove it from the URL'
  return finding(
    'endpoints',
    `${respondingCount} of ${length} responding`,
    [],
    respondingCount < length && warning(advice),
  )
}

/** Whether this etcd version can lose acknowledged writes in a crash. etcd advises against such versions. */
const losesWrites = (version: string): boolean =>
  isVersionOlder(version, version.startsWith('3.5.') ? '3.5.6' : '3.4.22')

export function versionFinding(statuses: readonly MemberStatus[]): Finding {
  const versions = [...new Set(statuses.flatMap(({ version }) => version ?? []))]
  return finding(
    'version',
    `etcd ${versions.join(', ') || 'unknown'}`,
    ['G1', 'A3'],
    versions.some((version) => isVersionOlder(version, '3.4')) && problem('Holdfast needs etcd 3.4 or newer'),
    versions.some(losesWrites) && problem('a crash can lose held leases: upgrade to 3.4.22, 3.5.6 or newer'),
  )
}

function clusterFinding(statuses: readonly MemberStatus[]): Finding {
  const { size } = new Set(statuses.map(({ header }) => header?.cluster_id))
  return finding('clusters', String(size), ['G1'], size > 1 && problem('all endpoints must belong to the same cluster'))
}

export function leaderFinding(statuses: readonly MemberStatus[]): Finding {
  const leaders = new Set(statuses.map(({ leader = '0' }) => leader))
  if (leaders.size === 1 && !leaders.has('0')) return finding('leader', 'elected')
  const value = leaders.has('0') ? 'some members have no leader' : 'members report different leaders'
  return finding('leader', value, [], problem('leases need a leader: check that a majority is running and connected'))
}

async function membersFinding(connection: EtcdConnection, endpoint: string): Promise<Finding> {
  const countInUrl = connection.endpoints.length
  const guarantees = ['A3', 'holdSurvives']
  type Members = { members?: { isLearner?: boolean }[] }
  const response = await queryMember<Members>(connection, endpoint, '/cluster/member/list').catch(() => undefined)
  if (response === undefined) return finding('members', 'unknown: permission denied', guarantees, note())

  const voterCount = (response.members ?? []).filter(({ isLearner }) => isLearner !== true).length
  return finding(
    'members',
    `${voterCount} voting, ${countInUrl} in the URL`,
    guarantees,
    voterCount < 3 && note('the cluster stops if one member fails: run three members'),
    voterCount % 2 === 0 &&
      note(`${voterCount} members tolerate no more failures than ${voterCount - 1}: use an odd number`),
    countInUrl < voterCount && note('list all members in the URL, so that the store can fail over to any of them'),
  )
}

async function alarmsFinding(connection: EtcdConnection, endpoint: string): Promise<Finding> {
  const response = await queryMember<AlarmList>(connection, endpoint, '/maintenance/alarm', { action: 'GET' }).catch(
    () => undefined,
  )
  if (response === undefined) return finding('alarms', 'unknown: permission denied', [], note())
  const alarms = parseAlarmNames(response)
  return finding('alarms', alarms.join(', ') || 'none', [], alarms.length > 0 && problem(adviseOnAlarms(alarms)))
}

function spaceFinding(statuses: readonly MemberStatus[]): Finding {
  const usedBytes = Math.max(0, ...statuses.map(({ dbSize }) => Number(dbSize ?? 0)))
  const quotaBytes = Math.min(
    ...statuses.map(({ dbSizeQuota }) => Number(dbSizeQuota ?? DEFAULT_QUOTA_BYTES)),
    DEFAULT_QUOTA_BYTES * 64,
  )
  const assumed = statuses.some(({ dbSizeQuota }) => dbSizeQuota === undefined) ? ' (assuming the default quota)' : ''
  const value = `${Math.ceil(usedBytes / 1024 ** 2)} MiB of ${Math.ceil(quotaBytes / 1024 ** 2)} MiB${assumed}`
  const advice = 'a full etcd rejects writes: set --auto-compaction-retention, defragment, or raise the quota'
  return finding('space', value, [], usedBytes >= 0.8 * quotaBytes && warning(advice))
}
