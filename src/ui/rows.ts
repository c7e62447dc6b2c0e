// Turns the store's keys into the rows of the page. A schedule or a partitioned job has several keys and one row.
import type { TaskKinds } from '../client/task-kinds.js'
import { getOrInsert } from '../core/maps.js'
import type { LeaseRecord } from '../protocol/contract.js'
import { scheduleOf } from '../tasks/inspect.js'
import { PARTITIONS_MAX } from '../tasks/partitions/plan.js'
import type { History, KeyHistory } from './history.js'
import { problemsOf, type Thresholds, urgencyOf } from './problems.js'
import type { Kind, Partitions, Row, Schedule, Term } from './views.js'

/**
 * A schedule or a partitioned job keeps its state in a register: a lease with a ttl of ten years, whose `meta` holds
 * the state. The register's key is `<name>#last` for a schedule and `<name>#plan` for a partitioned job. An ordinary
 * lock could have such a key too, so a lease counts as a register only if its ttl is above this limit.
 */
const REGISTER_TTL_MS_MIN = 365 * 86_400_000
/**
 * A listing reads a schedule's lease first and its register later. If a run starts between the two reads, the listing
 * shows an unfinished run without a lease, which looks like a crash. To avoid a false alarm, the page shows an
 * unfinished run as running if the register was written less than this long ago.
 */
const JUST_STARTED_MS = 3_000
const WAITERS_SHOWN = 10
const ORDER: readonly Kind[] = ['leader', 'schedule', 'partition', 'lease']

/** The state of the store at one poll. */
export interface Snapshot {
  readonly history: History
  /**
   * The elections, schedules and partitioned jobs that the page's own client runs. If an election has had no leader
   * since polling began, no listing shows its key. The page can then learn of the election only from here.
   */
  readonly tasks: TaskKinds
  readonly hasQueues: boolean
  readonly nowMs: number
  readonly sinceMs: number
  readonly thresholds: Thresholds
}

/**
 * Returns the rows to show in `current`, starting with the rows that have problems. `ended` lists the keys of locks
 * that were used earlier, but have no holder and no waiter any more.
 */
export function allRows(snapshot: Snapshot): { readonly current: Row[]; readonly ended: string[] } {
  const { history, tasks } = snapshot
  const names = new Set<string>()
  for (const key of history.keys.keys()) names.add(nameOf(history, key))
  for (const [name, kind] of tasks.all()) if (kind === 'leader') names.add(name)
  const current: Row[] = []
  const ended: string[] = []
  for (const name of names) {
    const record = history.keys.get(name)?.record
    if (record?.state === 'held' || record?.waiters.length || kindOf(snapshot, name) !== 'lease')
      current.push(rowOf(snapshot, name))
    else if (history.keys.has(name)) ended.push(name)
  }
  current.sort(
    (a, b) =>
      urgencyOf(a.problems[0]) - urgencyOf(b.problems[0]) ||
      ORDER.indexOf(a.kind) - ORDER.indexOf(b.kind) ||
      Number(Boolean(b.waiting?.count)) - Number(Boolean(a.waiting?.count)) ||
      (a.key < b.key ? -1 : 1),
  )
  return { current, ended }
}

export function rowOf(snapshot: Snapshot, key: string): Row {
  const { history, hasQueues, sinceMs, thresholds } = snapshot
  const kind = kindOf(snapshot, key)
  const own = history.keys.get(key)
  const nowMs = Math.max(snapshot.nowMs, own?.seenMs ?? 0)
  const histories = kind === 'partition' ? partitionsOf(history, key) : [own]
  const waiters = own?.record?.waiters ?? []
  const holders = (own?.openTerms ?? []).map(({ holder, startMs }) => ({ holder, sinceMs: startMs }))
  const names = waiters.slice(0, WAITERS_SHOWN).map(({ holder }) => holder)
  const register = kind === 'schedule' ? history.keys.get(`${key}#last`)?.record : undefined
  const row = {
    key,
    kind,
    holders,
    limit: own?.record?.holders?.[0]?.limit ?? 1,
    waiting: hasQueues ? { count: waiters.length, sinceMs: own?.waitingSinceMs ?? nowMs, holders: names } : undefined,
    isStopping: own?.record?.revoked === true,
    schedule: register && runsOf(register, own?.record),
    partitions: kind === 'partition' ? ownersOf(histories) : undefined,
  }
  return { ...row, problems: problemsOf({ row, histories, nowMs, sinceMs, thresholds }) }
}

/**
 * Returns the terms of a row, oldest first. A term is the period for which one holder had the key. Terms that had ended
 * by `afterMs` are left out. If more than `most` terms remain, those that ended first are left out too.
 */
export function termsOf(history: History, { key, kind }: Row, afterMs: number, most: number): Term[] {
  const histories = kind === 'partition' ? partitionsOf(history, key) : [history.keys.get(key)]
  const terms = histories.flatMap((each, partition) =>
    (each?.terms ?? [])
      .filter(({ end }) => end === undefined || end.atMs > afterMs)
      .map(({ holder, token, startMs, unseen, end }): Term => {
        const term = { holder, token, startMs, unseen, end }
        return kind === 'partition' ? { ...term, partition } : term
      }),
  )
  const endOf = ({ end }: Term): number => end?.atMs ?? Number.MAX_SAFE_INTEGER
  return terms
    .sort((a, b) => endOf(a) - endOf(b))
    .slice(-most)
    .sort((a, b) => a.startMs - b.startMs)
}

/** Whether the key stores the state of a schedule or of a partitioned job. Freeing it would erase that state. */
export function isRegister(history: History, key: string): boolean {
  return /#(last|plan)$/.test(key) && (history.keys.get(key)?.record?.ttlMs ?? 0) > REGISTER_TTL_MS_MIN
}

/**
 * Returns the name of the row that shows this key. For example, partition `orders#3` belongs to the row `orders`. An
 * ordinary lock such as `invoice#42` looks the same, so this function checks that the job's register exists.
 */
function nameOf(history: History, key: string): string {
  const at = key.lastIndexOf('#')
  if (at < 1) return key
  const [name, suffix] = [key.slice(0, at), key.slice(at + 1)]
  if (isRegister(history, key)) return name
  const count = partitionCount(history, name)
  return (suffix === 'members' && count > 0) || (/^(0|[1-9]\d*)$/.test(suffix) && Number(suffix) < count) ? name : key
}

export function kindOf({ history, tasks }: Snapshot, key: string): Kind {
  if (partitionCount(history, key) > 0) return 'partition'
  if (isHeldRegister(history, `${key}#last`)) return 'schedule'
  return history.keys.get(key)?.isLeader === true || tasks.kindOf(key) === 'leader' ? 'leader' : 'lease'
}

const isHeldRegister = (history: History, key: string): boolean =>
  history.keys.get(key)?.record?.state === 'held' && isRegister(history, key)

function partitionCount(history: History, name: string): number {
  const key = `${name}#plan`
  const count: unknown = isHeldRegister(history, key) ? Object(history.keys.get(key)?.record?.meta).count : 0
  return Number.isInteger(count) ? Math.min(count as number, PARTITIONS_MAX) : 0
}

function partitionsOf(history: History, name: string): (KeyHistory | undefined)[] {
  return Array.from({ length: partitionCount(history, name) }, (_, number) => history.keys.get(`${name}#${number}`))
}

function runsOf(register: LeaseRecord, lease: LeaseRecord | undefined): Schedule {
  const { lastRun, nextRun } = scheduleOf(register, lease ?? null) ?? {}
  const nextMs = nextRun?.getTime()
  if (lastRun === undefined) return { lastRun, nextMs }
  const { startedAt, durationMs, holder, outcome = 'running' } = lastRun
  const mayBeRunning = Object(register.meta).run.outcome === undefined && register.heldMs < JUST_STARTED_MS
  return {
    lastRun: { startMs: startedAt.getTime(), durationMs, holder, outcome: mayBeRunning ? 'running' : outcome },
    nextMs,
  }
}

function ownersOf(histories: readonly (KeyHistory | undefined)[]): Partitions {
  const owned = new Map<string, number[]>()
  const moving: number[] = []
  for (const [partition, history] of histories.entries()) {
    const record = history?.record
    if (record?.state !== 'held') moving.push(partition)
    else getOrInsert(owned, record.holder, () => []).push(partition)
  }
  const owners = [...owned].map(([holder, partitions]) => ({ holder, partitions }))
  return { count: histories.length, owners: owners.sort((a, b) => (a.holder < b.holder ? -1 : 1)), moving }
}
