// Shows schedules in `inspect` and `list`, and hides the registers of tasks. A register is a long-lived lease whose
// `meta` holds a value that the task's processes share.
import type { Context } from '../client/context.js'
import { infoOf, inspectRecord, type LeaseInfo, type ScheduleInfo } from '../client/inspect.js'
import { storedNumber } from '../client/task-kinds.js'
import { byText, KEY_BYTES_MAX, utf8Bytes } from '../core/keys.js'
import type { CallTimes } from '../core/repeats.js'
import type { LeaseRecord } from '../protocol/contract.js'
import { PROGRESS_SUFFIX, parseProgress } from './schedule/progress.js'

/** Returns the key of the schedule's register, or undefined if `key` is too long to be the name of a schedule. */
export function progressKeyOf(key: string, keyBytesMax: number): string | undefined {
  const progressKey = key + PROGRESS_SUFFIX
  return utf8Bytes(progressKey) <= Math.min(KEY_BYTES_MAX, keyBytesMax) ? progressKey : undefined
}

/**
 * Describes a scheduled job. `register` stores the job's last run, and `lease` is the record of the job's own key. The
 * last run may have no recorded end. If that run still holds the lease, it is in progress. If not, it was interrupted,
 * for example because its process died.
 */
export function scheduleOf(register: LeaseRecord | null, lease: LeaseRecord | null): ScheduleInfo | undefined {
  const progress = storedNumber(register, 'last') === undefined ? undefined : parseProgress(register?.meta ?? null)
  if (progress === undefined) return undefined
  const { run, next } = progress
  const isRunning = lease?.state === 'held' && lease.token === run?.token
  return {
    lastRun: run && {
      scheduledFor: new Date(run.time),
      startedAt: new Date(run.startedAt),
      durationMs: run.durationMs,
      holder: run.holder,
      outcome: run.outcome ?? (isRunning ? undefined : 'interrupted'),
    },
    nextRun: next === undefined ? undefined : new Date(next),
  }
}

export async function inspectWithSchedule(context: Context, key: string, times: CallTimes): Promise<LeaseInfo> {
  const fullKey = context.prefix + key
  const progressKey = progressKeyOf(fullKey, context.store.capabilities.keyBytesMax)
  const [record, register] = await Promise.all([
    inspectRecord(context, fullKey, times),
    progressKey === undefined ? null : inspectRecord(context, progressKey, times),
  ])
  const schedule = scheduleOf(register, record)
  return { ...infoOf(context, key, record), ...(schedule && { schedule }) }
}

/** A key of a listing. `record` is null for a schedule that is not running. */
export interface Listed {
  readonly key: string
  readonly record: LeaseRecord | null
  readonly schedule?: ScheduleInfo
  /**
   * True for the key of a partition (`name#3`), and for the key that lists the participating processes
   * (`name#members`).
   */
  readonly isOfPartitions?: boolean
}

/**
 * Removes the registers from a sorted listing. The register of a schedule (`name#last`) is replaced by an entry for
 * `name`, provided that `name` starts with `prefix`.
 */
export async function* withoutRegisters(records: AsyncIterable<LeaseRecord>, prefix: string): AsyncIterable<Listed> {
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

function fold(records: ReadonlyMap<string, LeaseRecord>, prefix: string): Listed[] {
  const listed = new Map<string, Listed>()
  for (const [key, record] of records) {
    const [, name = '', suffix] = /^(.+)#(last|plan|members|0|[1-9]\d*)$/su.exec(key) ?? []
    const lease = records.get(name) ?? null
    const schedule = suffix === 'last' ? scheduleOf(record, lease) : undefined
    const count = suffix === undefined ? undefined : storedNumber(records.get(`${name}#plan`), 'count')
    if (schedule !== undefined) {
      if (name.startsWith(prefix)) listed.set(name, { key: name, record: lease, schedule })
    } else if (count === undefined) listed.set(key, { key, record })
    else if (suffix !== 'plan')
      listed.set(key, { key, record, isOfPartitions: suffix === 'members' || Number(suffix) < count })
  }
  return [...listed.values()].sort((a, b) => byText(a.key, b.key))
}
