// Shows schedules in `inspect` and `list`, and hides the registers of tasks. A register is a long-lived lease whose
// `meta` holds a value that the task's processes share.
import type { Context } from '../client/context.js'
import { infoOf, inspectRecord, type LeaseInfo, type ScheduleInfo } from '../client/inspect.js'
import { storedNumber } from '../client/task-kinds.js'
import { byText, KEY_BYTES_MAX } from '../core/keys.js'
import type { CallTimes } from '../core/repeats.js'
import type { LeaseRecord } from '../protocol/contract.js'
import { PROGRESS_SUFFIX, parseProgress } from './schedule/progress.js'

/** Returns the key of the schedule's register, or undefined if `key` is too long to be the name of a schedule. */
export function progressKeyOf(key: string, keyBytesMax: number): string | undefined {
  const progressKey = key + PROGRESS_SUFFIX
  return new TextEncoder().encode(progressKey).length <= Math.min(KEY_BYTES_MAX, keyBytesMax) ? progressKey : undefined
}

/**
 * `lease` is the record of the job's own key. It shows whether a run without a recorded end is still going, or its
 * process has died.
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
  /** Whether the key is a partition, or the list of members of a group of partitions. */
  readonly isOfPartitions?: boolean
}

/**
 * Removes the registers from a sorted listing, and lists each schedule under its name if the name starts with `prefix`.
 */
export async function* withoutRegisters(records: AsyncIterable<LeaseRecord>, prefix: string): AsyncIterable<Listed> {
  // A task's keys (`name#...`) must be handled together with its key `name`. In the sorted listing, they are separated
  // only by keys that continue the name with a character below `#`. So keys are grouped by their stem: the text before
  // the first character that is `#` or lower.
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
