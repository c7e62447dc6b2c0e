// Turns the store's records into the facts of tasks, as pure functions.
import { readTaskStateNumber } from '../../client/task-kinds.js'
import { PERMITS_SUFFIX } from '../../core/keys.js'
import { isLeaderClaim, isPermitClaim } from '../../protocol/claims.js'
import type { LeaseRecord } from '../../protocol/contract.js'
import { isTombstone } from '../cas-register.js'
import { buildElectionStatus, JUST_WRITTEN_MS, parseTermsRecord, TERMS_SUFFIX } from '../election/terms-record.js'
import { detectUnownedPartition, parseFailuresRecord } from '../partitions/failures-record.js'
import { PARTITIONS_MAX } from '../partitions/plan.js'
import { CONTROL_SUFFIX, parseControl } from '../schedule/control.js'
import { buildManualRunStatus, historyWithLatestRun, toRunStatus } from '../schedule/history.js'
import { PROGRESS_SUFFIX, parseProgress } from '../schedule/progress.js'
import { HEALTH_SUFFIX, parseListProblem } from './set-record.js'
import type { LateRenewal, PartitionGroupStatus, ScheduleSetStatus, ScheduleStatus, TaskStatus } from './status.js'
import { HISTORY_ENTRIES_MAX, timestampOrUndefined } from './stored-text.js'

/** Looks up a record by its key, without the client's prefix. */
export type RecordLookup = (key: string) => LeaseRecord | null | undefined

/** A holder renews when half of its TTL is left. The alert "Renewals late" uses the same share. */
export const LATE_RENEWAL_TTL_FRACTION = 0.25

export const CRASHED_RUN_ERROR = 'its process died, or could not record the end'

/** The record, if its key has a live holder. */
export const recordIfHeld = (record: LeaseRecord | null | undefined): LeaseRecord | undefined =>
  record?.state === 'held' && record.looksAbandoned !== true ? record : undefined

/**
 * Whether a record holds the state of a task, and is no lock. An application can use the same key for a lock, so the
 * content decides.
 */
export function isTaskRegister(key: string, record: LeaseRecord | null | undefined): boolean {
  if (isTombstone(record)) return /#(last|ctrl|terms|plan)$/.test(key)
  if (key.endsWith(PROGRESS_SUFFIX)) return readTaskStateNumber(record, 'last') !== undefined
  if (key.endsWith('#plan')) return readTaskStateNumber(record, 'count') !== undefined
  if (key.endsWith(CONTROL_SUFFIX)) return readTaskStateNumber(record, 'control') !== undefined
  if (parseListProblem(key, record) !== undefined) return true
  const meta = record?.meta ?? null
  return key.endsWith(TERMS_SUFFIX) && (parseTermsRecord(meta) ?? parseFailuresRecord(meta)) !== undefined
}

/** The name of the task that a key belongs to, such as `orders` for `orders#3`. Any other key is its own name. */
export function resolveTaskName(key: string, records: RecordLookup): string {
  const at = key.lastIndexOf('#')
  if (at < 1) return key
  const [name, suffix] = [key.slice(0, at), key.slice(at + 1)]
  if (isTaskRegister(key, records(key))) return name
  const count = partitionCount(name, records)
  return (suffix === 'members' && count > 0) || (/^(0|[1-9]\d*)$/.test(suffix) && Number(suffix) < count) ? name : key
}

export function partitionCount(name: string, records: RecordLookup): number {
  const count = readTaskStateNumber(recordIfHeld(records(`${name}#plan`)), 'count') ?? 0
  return Number.isInteger(count) ? Math.min(count, PARTITIONS_MAX) : 0
}

/**
 * Returns undefined unless `name` is a task. `partitions` are the partitions whose records were read; the default is
 * all of them.
 */
export function buildTaskStatus(
  name: string,
  records: RecordLookup,
  nowMs: number,
  partitions?: readonly number[],
): TaskStatus | undefined {
  if (partitionCount(name, records) > 0) return partitionFactsOf(name, records, nowMs, partitions)
  const lease = recordIfHeld(records(name))
  const isLeader = lease !== undefined && isLeaderClaim(lease.claim)
  const schedule = !isLeader && recordIfHeld(records(name + PROGRESS_SUFFIX)) && buildScheduleStatus(name, records)
  if (schedule) return schedule
  const register = recordIfHeld(records(name + TERMS_SUFFIX))
  if (!isLeader && parseTermsRecord(register?.meta ?? null) === undefined) return undefined
  return { ...buildElectionStatus(name, lease, register), late: lateOf(lease) }
}

/** A run without a recorded end is going if it still holds the lease. If not, its process has died. */
export function buildScheduleStatus(name: string, records: RecordLookup): ScheduleStatus | undefined {
  const record = records(name + PROGRESS_SUFFIX)
  const progress = isTaskRegister(name + PROGRESS_SUFFIX, record) ? parseProgress(record?.meta ?? null) : undefined
  if (progress === undefined) return undefined
  const lease = recordIfHeld(records(name))
  const isOpen = progress.run !== undefined && progress.run.outcome === undefined
  const isRunning = isOpen && lease?.token === progress.run?.token
  const hasCrashed = isOpen && !isRunning && (recordIfHeld(record)?.heldMs ?? JUST_WRITTEN_MS) >= JUST_WRITTEN_MS
  const run = progress.run && {
    ...progress.run,
    ...(hasCrashed && { outcome: 'interrupted' as const, error: CRASHED_RUN_ERROR }),
  }
  const { runs, okAt, failures, shutdowns = 0 } = historyWithLatestRun({ ...progress, ...(run && { run }) })
  const runFacts = (run ? [run, ...runs.slice(1)] : runs).slice(0, HISTORY_ENTRIES_MAX).map(toRunStatus)
  const control = parseControl(recordIfHeld(records(name + CONTROL_SUFFIX))?.meta ?? null)
  return {
    kind: 'schedule',
    key: name,
    pattern: progress.pattern,
    timezone: progress.timezone,
    nextMs: timestampOrUndefined(progress.next),
    runs: runFacts,
    lastSuccessMs: timestampOrUndefined(okAt),
    failuresInARow: failures,
    shutdowns,
    pausedMs: control.pausedAt,
    resumedMs: control.resumedAt,
    ...buildManualRunStatus(control, runFacts),
    nextAttemptMs: timestampOrUndefined(progress.run?.nextAttemptAt),
    willRestart: !isRunning && progress.unfinished !== undefined && progress.unfinished.time === run?.time,
    mayWaitForPermit: !isRunning && possiblePermitKeys(name).some((key) => arePermitsInUse(records(key))),
    isRemoved: control.askedAt !== undefined,
    late: isRunning ? lateOf(lease) : undefined,
  }
}

/** Returns undefined unless `name` is a set of schedules whose list has a problem. */
export function buildScheduleSetStatus(name: string, records: RecordLookup): ScheduleSetStatus | undefined {
  const key = name + HEALTH_SUFFIX
  const problem = parseListProblem(key, recordIfHeld(records(key)))
  return problem === undefined ? undefined : { kind: 'set', key: name, problem }
}

/** The names of the sets that can have `name` as an entry. An id can contain colons too. */
export const possibleSetNames = (name: string): string[] =>
  Array.from(name.matchAll(/(?<=.):/gs), ({ index }) => name.slice(0, index))

export const possiblePermitKeys = (name: string): string[] => possibleSetNames(name).map((set) => set + PERMITS_SUFFIX)

export const isPermitsRecord = (record: LeaseRecord): boolean =>
  record.key.endsWith(PERMITS_SUFFIX) && isPermitClaim(record.claim)

/** Between two runs, a free permit is reserved for the next waiting process. */
const arePermitsInUse = (record: LeaseRecord | null | undefined): boolean =>
  recordIfHeld(record) !== undefined || Boolean(record?.waiters.length)

function partitionFactsOf(
  name: string,
  records: RecordLookup,
  nowMs: number,
  read?: readonly number[],
): PartitionGroupStatus {
  const count = partitionCount(name, records)
  const partitions = read?.filter((number) => number < count) ?? Array.from({ length: count }, (_, number) => number)
  const leases = partitions.map((partition) => recordIfHeld(records(`${name}#${partition}`)))
  const failures = parseFailuresRecord(recordIfHeld(records(name + TERMS_SUFFIX))?.meta ?? null)
  const members = recordIfHeld(records(`${name}#members`))
  return {
    kind: 'partition',
    key: name,
    count,
    members: members === undefined ? 0 : (members.holders?.length ?? 1),
    changedMs: Math.max(nowMs - (records(`${name}#plan`)?.heldMs ?? 0), failures?.servedUntil ?? 0),
    unowned: partitions.flatMap(
      (partition, index) => detectUnownedPartition(partition, leases[index], failures, nowMs) ?? [],
    ),
    late: leases.map(lateOf).find(Boolean),
  }
}

/** A lease that was never renewed may be meant to expire, so only a holder that has renewed before can be late. */
function lateOf(lease: LeaseRecord | undefined): LateRenewal | undefined {
  if (lease === undefined || lease.revoked) return undefined
  const { holder, heldMs, remainingMs, ttlMs } = lease
  const isRenewed = heldMs + remainingMs - ttlMs > ttlMs / 4
  return isRenewed && remainingMs < ttlMs * LATE_RENEWAL_TTL_FRACTION
    ? { holder, unrenewedMs: ttlMs - remainingMs, ttlMs }
    : undefined
}
