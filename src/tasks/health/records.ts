// Turns the store's records into the facts of tasks, as pure functions.
import { storedNumber } from '../../client/task-kinds.js'
import { PERMITS_SUFFIX } from '../../core/keys.js'
import { isLeaderClaim, isPermitClaim } from '../../protocol/claims.js'
import type { LeaseRecord } from '../../protocol/contract.js'
import { isEmptied } from '../cas-register.js'
import { electionFactsOf, JUST_WRITTEN_MS, parseTerms, TERMS_SUFFIX } from '../election/terms.js'
import { parseFailures, unownedOf } from '../partitions/failures.js'
import { PARTITIONS_MAX } from '../partitions/plan.js'
import { CONTROL_SUFFIX, parseControl } from '../schedule/control.js'
import { pastWith, requestFactsOf, runFactsOf } from '../schedule/history.js'
import { PROGRESS_SUFFIX, parseProgress } from '../schedule/progress.js'
import type { LateRenewal, PartitionFacts, ScheduleFacts, SetFacts, TaskFacts } from './facts.js'
import { HEALTH_SUFFIX, listProblemOf } from './set-record.js'
import { ENTRIES_MAX, timeOrNone } from './stored-text.js'

/** Looks up a record by its key, without the client's prefix. */
export type Records = (key: string) => LeaseRecord | null | undefined

/** A holder renews when half of its TTL is left. The alert "Renewals late" uses the same share. */
export const LATE_SHARE = 0.25

export const CRASHED = 'its process died, or could not record the end'

/** The record, if its key has a live holder. */
export const held = (record: LeaseRecord | null | undefined): LeaseRecord | undefined =>
  record?.state === 'held' && record.looksAbandoned !== true ? record : undefined

/**
 * Whether a record holds the state of a task, and is no lock. An application can use the same key for a lock, so the
 * content decides.
 */
export function isRegister(key: string, record: LeaseRecord | null | undefined): boolean {
  if (isEmptied(record)) return /#(last|ctrl|terms|plan)$/.test(key)
  if (key.endsWith(PROGRESS_SUFFIX)) return storedNumber(record, 'last') !== undefined
  if (key.endsWith('#plan')) return storedNumber(record, 'count') !== undefined
  if (key.endsWith(CONTROL_SUFFIX)) return storedNumber(record, 'control') !== undefined
  if (listProblemOf(key, record) !== undefined) return true
  const meta = record?.meta ?? null
  return key.endsWith(TERMS_SUFFIX) && (parseTerms(meta) ?? parseFailures(meta)) !== undefined
}

/** The name of the task that a key belongs to, such as `orders` for `orders#3`. Any other key is its own name. */
export function nameOf(key: string, records: Records): string {
  const at = key.lastIndexOf('#')
  if (at < 1) return key
  const [name, suffix] = [key.slice(0, at), key.slice(at + 1)]
  if (isRegister(key, records(key))) return name
  const count = partitionCount(name, records)
  return (suffix === 'members' && count > 0) || (/^(0|[1-9]\d*)$/.test(suffix) && Number(suffix) < count) ? name : key
}

export function partitionCount(name: string, records: Records): number {
  const count = storedNumber(held(records(`${name}#plan`)), 'count') ?? 0
  return Number.isInteger(count) ? Math.min(count, PARTITIONS_MAX) : 0
}

/**
 * Returns undefined unless `name` is a task. `partitions` are the partitions whose records were read; the default is
 * all of them.
 */
export function taskFactsOf(
  name: string,
  records: Records,
  nowMs: number,
  partitions?: readonly number[],
): TaskFacts | undefined {
  if (partitionCount(name, records) > 0) return partitionFactsOf(name, records, nowMs, partitions)
  const lease = held(records(name))
  const isLeader = lease !== undefined && isLeaderClaim(lease.claim)
  const schedule = !isLeader && held(records(name + PROGRESS_SUFFIX)) && scheduleFactsOf(name, records)
  if (schedule) return schedule
  const register = held(records(name + TERMS_SUFFIX))
  if (!isLeader && parseTerms(register?.meta ?? null) === undefined) return undefined
  return { ...electionFactsOf(name, lease, register), late: lateOf(lease) }
}

/** A run without a recorded end is going if it still holds the lease. If not, its process has died. */
export function scheduleFactsOf(name: string, records: Records): ScheduleFacts | undefined {
  const record = records(name + PROGRESS_SUFFIX)
  const progress = isRegister(name + PROGRESS_SUFFIX, record) ? parseProgress(record?.meta ?? null) : undefined
  if (progress === undefined) return undefined
  const lease = held(records(name))
  const isOpen = progress.run !== undefined && progress.run.outcome === undefined
  const isRunning = isOpen && lease?.token === progress.run?.token
  const hasCrashed = isOpen && !isRunning && (held(record)?.heldMs ?? JUST_WRITTEN_MS) >= JUST_WRITTEN_MS
  const run = progress.run && {
    ...progress.run,
    ...(hasCrashed && { outcome: 'interrupted' as const, error: CRASHED }),
  }
  const { runs, okAt, failures, shutdowns = 0 } = pastWith({ ...progress, ...(run && { run }) })
  const runFacts = (run ? [run, ...runs.slice(1)] : runs).slice(0, ENTRIES_MAX).map(runFactsOf)
  const control = parseControl(held(records(name + CONTROL_SUFFIX))?.meta ?? null)
  return {
    kind: 'schedule',
    key: name,
    pattern: progress.pattern,
    timezone: progress.timezone,
    nextMs: timeOrNone(progress.next),
    runs: runFacts,
    lastSuccessMs: timeOrNone(okAt),
    failuresInARow: failures,
    shutdowns,
    pausedMs: control.pausedAt,
    resumedMs: control.resumedAt,
    ...requestFactsOf(control, runFacts),
    nextAttemptMs: timeOrNone(progress.run?.nextAttemptAt),
    willRestart: !isRunning && progress.unfinished !== undefined && progress.unfinished.time === run?.time,
    mayWaitForPermit: !isRunning && permitKeysOf(name).some((key) => arePermitsInUse(records(key))),
    isRemoved: control.askedAt !== undefined,
    late: isRunning ? lateOf(lease) : undefined,
  }
}

/** Returns undefined unless `name` is a set of schedules whose list has a problem. */
export function setFactsOf(name: string, records: Records): SetFacts | undefined {
  const key = name + HEALTH_SUFFIX
  const problem = listProblemOf(key, held(records(key)))
  return problem === undefined ? undefined : { kind: 'set', key: name, problem }
}

/** The names of the sets that can have `name` as an entry. An id can contain colons too. */
export const setsOf = (name: string): string[] =>
  Array.from(name.matchAll(/(?<=.):/gs), ({ index }) => name.slice(0, index))

export const permitKeysOf = (name: string): string[] => setsOf(name).map((set) => set + PERMITS_SUFFIX)

export const isPermits = (record: LeaseRecord): boolean =>
  record.key.endsWith(PERMITS_SUFFIX) && isPermitClaim(record.claim)

/** Between two runs, a free permit is reserved for the next waiting process. */
const arePermitsInUse = (record: LeaseRecord | null | undefined): boolean =>
  held(record) !== undefined || Boolean(record?.waiters.length)

function partitionFactsOf(name: string, records: Records, nowMs: number, read?: readonly number[]): PartitionFacts {
  const count = partitionCount(name, records)
  const partitions = read?.filter((number) => number < count) ?? Array.from({ length: count }, (_, number) => number)
  const leases = partitions.map((partition) => held(records(`${name}#${partition}`)))
  const failures = parseFailures(held(records(name + TERMS_SUFFIX))?.meta ?? null)
  const members = held(records(`${name}#members`))
  return {
    kind: 'partition',
    key: name,
    count,
    members: members === undefined ? 0 : (members.holders?.length ?? 1),
    changedMs: Math.max(nowMs - (records(`${name}#plan`)?.heldMs ?? 0), failures?.servedUntil ?? 0),
    unowned: partitions.flatMap((partition, index) => unownedOf(partition, leases[index], failures, nowMs) ?? []),
    late: leases.map(lateOf).find(Boolean),
  }
}

/** A lease that was never renewed may be meant to expire, so only a holder that has renewed before can be late. */
function lateOf(lease: LeaseRecord | undefined): LateRenewal | undefined {
  if (lease === undefined || lease.revoked) return undefined
  const { holder, heldMs, remainingMs, ttlMs } = lease
  const isRenewed = heldMs + remainingMs - ttlMs > ttlMs / 4
  return isRenewed && remainingMs < ttlMs * LATE_SHARE ? { holder, unrenewedMs: ttlMs - remainingMs, ttlMs } : undefined
}
