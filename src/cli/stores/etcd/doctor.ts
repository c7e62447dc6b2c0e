// `holdfast doctor` for etcd: checks the cluster's members, its leader, its free space and this user's permissions.
// Clock offsets do not matter here: etcd's leader alone measures ttls, and fencing tokens are etcd revisions.
import { systemClock } from '../../../core/clock.js'
import type { EtcdConnection } from '../../../stores/etcd/driver/client.js'
import { Gateway } from '../../../stores/etcd/driver/gateway.js'
import { get, isModifiedAt, put } from '../../../stores/etcd/driver/wire.js'
import { buildNames } from '../../../stores/etcd/leases/names.js'
import { runTxn } from '../../../stores/etcd/leases/snapshot.js'
import { type Finding, finding, isVersionOlder, note, problem, warning } from '../../doctor/finding.js'
import { permissionsFinding } from '../../doctor/permissions.js'
import { queryMember, STATUS_PATH } from './member.js'

/** The default of --quota-backend-bytes, for versions that do not report their quota. */
const QUOTA_BYTES = 2 * 1024 ** 3

interface Status {
  readonly version?: string
  readonly leader?: string
  readonly dbSize?: string
  readonly dbSizeQuota?: string
  readonly header?: { readonly cluster_id?: string; readonly member_id?: string }
}

export async function diagnoseEtcd(connection: EtcdConnection, prefix = 'holdfast/'): Promise<Finding[]> {
  const { endpoints } = connection
  const asked = await Promise.allSettled(
    endpoints.map((endpoint) => queryMember<Status>(connection, endpoint, STATUS_PATH)),
  )
  const answered = asked.flatMap((one) => (one.status === 'fulfilled' ? [one.value] : []))
  const statuses = answered.filter((status) => status !== undefined)
  const isDenied = answered.length > 0 && statuses.length === 0
  const unlessDenied = (found: Finding): Finding => (isDenied ? deniedFinding(found) : found)
  const first = endpoints.find((_, i) => asked[i]?.status === 'fulfilled') ?? endpoints[0] ?? ''
  return [
    endpointsFinding(endpoints, answered.length),
    unlessDenied(versionFinding(statuses)),
    unlessDenied(clusterFinding(statuses)),
    unlessDenied(leaderFinding(statuses)),
    await membersFinding(connection, first),
    await alarmsFinding(connection, first),
    unlessDenied(spaceFinding(statuses)),
    await permissionsFinding('rights of this user', () => tryWrite(connection, prefix)),
  ]
}

/**
 * Tests the permissions without writing anything. The test sends a transaction with reads and writes on the kinds of
 * keys that the store uses. The transaction's condition is never true, so these operations never run. etcd still checks
 * the permissions for them, before it evaluates the condition.
 */
async function tryWrite(connection: EtcdConnection, prefix: string): Promise<void> {
  const gateway = new Gateway(connection, systemClock)
  const {
    held,
    record,
    lastReleased: last,
    endedMarker: ended,
    holderAndQueue: wanted,
  } = buildNames(prefix, 'holdfast doctor')
  const success = [get(wanted), ...[held, record, last, ended('')].map((key) => put(key, ''))]
  const never = isModifiedAt(held, String(Number.MAX_SAFE_INTEGER))
  try {
    await runTxn(gateway, 'a write', { compare: [never], success }, gateway.createDeadline(undefined))
  } finally {
    gateway.close()
  }
}

/** Replaces a finding that needs the status, if no member lets this user read it. */
const deniedFinding = ({ what, touches }: Finding): Finding =>
  finding(
    what,
    'unknown: permission denied',
    touches,
    note('to check it, run doctor as an etcd user with the root role'),
  )

function endpointsFinding({ length }: readonly string[], answered: number): Finding {
  const advice =
    'a request to a member that is down must time out before the next member is tried: restart the member, or remove it from the URL'
  return finding('endpoints', `${answered} of ${length} responding`, [], answered < length && warning(advice))
}

/** Whether this etcd version can lose acknowledged writes in a crash. etcd advises against such versions. */
const losesWrites = (version: string): boolean =>
  isVersionOlder(version, version.startsWith('3.5.') ? '3.5.6' : '3.4.22')

export function versionFinding(answered: readonly Status[]): Finding {
  const versions = [...new Set(answered.flatMap(({ version }) => version ?? []))]
  return finding(
    'version',
    `etcd ${versions.join(', ') || 'unknown'}`,
    ['G1', 'A3'],
    versions.some((version) => isVersionOlder(version, '3.4')) && problem('Holdfast needs etcd 3.4 or newer'),
    versions.some(losesWrites) && problem('a crash can lose held leases: upgrade to 3.4.22, 3.5.6 or newer'),
  )
}

function clusterFinding(answered: readonly Status[]): Finding {
  const { size } = new Set(answered.map(({ header }) => header?.cluster_id))
  return finding('clusters', String(size), ['G1'], size > 1 && problem('all endpoints must belong to the same cluster'))
}

export function leaderFinding(answered: readonly Status[]): Finding {
  const leaders = new Set(answered.map(({ leader = '0' }) => leader))
  if (leaders.size === 1 && !leaders.has('0')) return finding('leader', 'elected')
  const read = leaders.has('0') ? 'some members have no leader' : 'members report different leaders'
  return finding('leader', read, [], problem('leases need a leader: check that a majority is running and connected'))
}

async function membersFinding(connection: EtcdConnection, endpoint: string): Promise<Finding> {
  const listed = connection.endpoints.length
  const touches = ['A3', 'holdSurvives']
  type Members = { members?: { isLearner?: boolean }[] }
  const answer = await queryMember<Members>(connection, endpoint, '/cluster/member/list').catch(() => undefined)
  if (answer === undefined) return finding('members', 'unknown: permission denied', touches, note())
  const voting = (answer.members ?? []).filter(({ isLearner }) => isLearner !== true).length
  return finding(
    'members',
    `${voting} voting, ${listed} in the URL`,
    touches,
    voting < 3 && note('the cluster stops if one member fails: run three members'),
    voting % 2 === 0 && note(`${voting} members tolerate no more failures than ${voting - 1}: use an odd number`),
    listed < voting && note('list all members in the URL, so that the store can fail over to any of them'),
  )
}

async function alarmsFinding(connection: EtcdConnection, endpoint: string): Promise<Finding> {
  type Alarms = { alarms?: { alarm?: string }[] }
  const answer = await queryMember<Alarms>(connection, endpoint, '/maintenance/alarm', { action: 'GET' }).catch(
    () => undefined,
  )
  if (answer === undefined) return finding('alarms', 'unknown: permission denied', [], note())
  const alarms = [...new Set((answer.alarms ?? []).map(({ alarm = 'unknown' }) => alarm))]
  return finding(
    'alarms',
    alarms.join(', ') || 'none',
    [],
    alarms.includes('NOSPACE') && problem('etcd rejects writes: compact, defragment, then run etcdctl alarm disarm'),
    alarms.length > 0 && problem("see etcd's documentation on disaster recovery"),
  )
}

function spaceFinding(answered: readonly Status[]): Finding {
  const used = Math.max(0, ...answered.map(({ dbSize }) => Number(dbSize ?? 0)))
  const quota = Math.min(...answered.map(({ dbSizeQuota }) => Number(dbSizeQuota ?? QUOTA_BYTES)), QUOTA_BYTES * 64)
  const assumed = answered.some(({ dbSizeQuota }) => dbSizeQuota === undefined) ? ' (assuming the default quota)' : ''
  const read = `${Math.ceil(used / 1024 ** 2)} MiB of ${Math.ceil(quota / 1024 ** 2)} MiB${assumed}`
  const advice = 'a full etcd rejects writes: set --auto-compaction-retention, defragment, or raise the quota'
  return finding('space', read, [], used >= 0.8 * quota && warning(advice))
}
