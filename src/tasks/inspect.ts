// Shows schedules in `inspect` and `list`, and hides the registers of tasks. A register is a long-lived lease whose
// `meta` holds a value that the task's processes share.
import type { ClientContext } from '../client/context.js'
import { inspectRecord, type LeaseInfo, toLeaseInfo } from '../client/inspect.js'
import { readTaskStateNumber } from '../client/task-kinds.js'
import type { CallTimeouts } from '../core/hedged-call.js'
import { compareUtf8 } from '../core/keys.js'
import type { LeaseRecord } from '../protocol/contract.js'
import { isTombstone, keyFitsStore } from './cas-register.js'
import { buildScheduleStatus, isTaskRegister, type RecordLookup } from './health/records.js'
import { CONTROL_SUFFIX, rethrowUnlessDenied } from './schedule/control.js'
import { PROGRESS_SUFFIX } from './schedule/progress.js'

const dateOf = (ms: number | undefined): Date | undefined => (ms === undefined ? undefined : new Date(ms))

/** The fields that a `LeaseInfo` has for a schedule. */
export type ScheduleInfoFields = Required<Pick<LeaseInfo, 'schedule' | 'scheduleDetails'>>

/** Describes the scheduled job `name`. Returns undefined if there is none. */
export function buildScheduleInfo(name: string, records: RecordLookup): ScheduleInfoFields | undefined {
  const facts = buildScheduleStatus(name, records)
  if (facts === undefined) return undefined
  const runs = facts.runs.map(
    ({ scheduledMs, startMs, durationMs, holder, outcome, error, isRequested, isRetry, attempt = 1 }) => ({
      scheduledFor: new Date(scheduledMs),
      startedAt: new Date(startMs),
      durationMs,
      holder,
      outcome: outcome === 'running' ? undefined : outcome,
      error,
      requested: isRequested,
      ...(isRetry && { retry: true }),
      ...(attempt > 1 && { attempt }),
    }),
  )
  const [lastRun] = runs.map(({ error: _, requested: __, retry: ___, attempt: ____, ...run }) => run)
  const scheduleDetails = {
    pattern: facts.pattern,
    timezone: facts.timezone,
    runs,
    lastSuccess: dateOf(facts.lastSuccessMs),
    failuresInARow: facts.failuresInARow,
    pausedAt: dateOf(facts.pausedMs),
    requestedAt: dateOf(facts.requestedMs),
    ...(facts.retryMs !== undefined && { retryFor: new Date(facts.retryMs) }),
    ...(facts.nextAttemptMs !== undefined && { nextAttemptAt: new Date(facts.nextAttemptMs) }),
  }
  return { schedule: { lastRun, nextRun: dateOf(facts.nextMs) }, scheduleDetails }
}

export async function inspectWithSchedule(
  context: ClientContext,
  key: string,
  times: CallTimeouts,
): Promise<LeaseInfo> {
  const records = new Map<string, LeaseRecord | null>()
  const read = async (each: string): Promise<void> => {
    if (keyFitsStore(context, each)) records.set(each, await inspectRecord(context, context.prefix + each, times))
  }
  await Promise.all([read(key), read(key + PROGRESS_SUFFIX)])
  if (records.get(key + PROGRESS_SUFFIX)) await read(key + CONTROL_SUFFIX).catch(rethrowUnlessDenied)
  const schedule = buildScheduleInfo(key, (each) => records.get(each))
  return { ...toLeaseInfo(context, key, records.get(key) ?? null), ...schedule }
}

/** A key of a listing. `record` is null for a schedule that is not running. */
export interface ListedKey {
  readonly key: string
  readonly record: LeaseRecord | null
  readonly schedule?: ScheduleInfoFields
  /**
   * True for the key of a partition (`name#3`), and for the key that lists the participating processes
   * (`name#members`).
   */
  readonly isOfPartitions?: boolean
}

/**
 * Removes the registers from a sorted listing. The progress record of a schedule (`name#last`) is replaced by an entry for
 * `name`, provided that `name` starts with `prefix`.
 */
export async function* withoutRegisters(
  records: AsyncIterable<LeaseRecord> | Iterable<LeaseRecord>,
  prefix: string,
): AsyncIterable<ListedKey> {
  // The keys of one task, such as `job` and `job#last`, must be handled together. Other keys can sort between them:
  // `job 2` does, because a space sorts before `#`. So this function collects all keys that have the same stem. The
  // stem ends before the first character that is `#` or sorts before `#`. In the example, all three keys have the stem
  // `job`.
  const stemOf = (key: string): string => key.split(/[^$-\uffff]/, 1)[0] ?? ''
  let related = new Map<string, LeaseRecord>()
  let stem = ''
  for await (const record of records) {
    if (stemOf(record.key) !== stem) {
      yield* fold(related, prefix)
      related = new Map()
      stem = stemOf(record.key)
    }
    related.set(record.key, record)
  }
  yield* fold(related, prefix)
}

function fold(records: ReadonlyMap<string, LeaseRecord>, prefix: string): ListedKey[] {
  const listed = new Map<string, ListedKey>()
  for (const [key, record] of records) {
    const [, name = '', suffix] = /^(.+)#(last|ctrl|terms|health|plan|members|0|[1-9]\d*)$/su.exec(key) ?? []
    const isHidden = suffix === 'ctrl' || suffix === 'terms' || suffix === 'health' || isTombstone(record)
    if (isHidden && isTaskRegister(key, record)) continue
    const lease = records.get(name) ?? null
    const schedule = suffix === 'last' ? buildScheduleInfo(name, (each) => records.get(each)) : undefined
    const count = suffix === undefined ? undefined : readTaskStateNumber(records.get(`${name}#plan`), 'count')
    if (schedule !== undefined) {
      if (name.startsWith(prefix)) listed.set(name, { key: name, record: lease, schedule })
    } else if (count === undefined) listed.set(key, { key, record })
    else if (suffix !== 'plan')
      listed.set(key, { key, record, isOfPartitions: suffix === 'members' || Number(suffix) < count })
  }
  return [...listed.values()].sort((a, b) => compareUtf8(a.key, b.key))
}
