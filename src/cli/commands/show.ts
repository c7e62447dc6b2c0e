// `holdfast show KEY`: prints the holders and waiters of a key, the runs of a schedule, the problems of a set, the
// terms of an election, or the owners of partitions.
import type { Command } from 'commander'
import { metaText } from '../../core/secrets.js'
import type { LeaseRecord, LeaseStore } from '../../index.js'
import type { HolderRecord } from '../../protocol/contract.js'
import type { TaskFacts } from '../../tasks/health/facts.js'
import { setFactsOf, taskFactsOf } from '../../tasks/health/records.js'
import { type ScheduleFields, scheduleInfoOf } from '../../tasks/inspect.js'
import { CliError, EXIT } from '../exit.js'
import { jsonText, printable, quote, roughDuration, shownName } from '../text.js'
import { checkKey } from './key.js'
import { type PartitionOwners, readPartitions, readRecords } from './library-keys.js'
import { type StoreOptions, withOpenStore, withStore } from './options.js'
import { leftOf, recordAsJson, waitingOf } from './records.js'
import { rerunAdvice, runsTable, SCHEDULE_FIELDS, scheduleCells, termsTable, timeOf } from './schedule-info.js'
import { readSet, setProblemsText } from './set-info.js'

export function addShow(program: Command): void {
  const command = program
    .command('show')
    .usage('[options] KEY')
    .argument('<key>')
    .description('show the holders of a key, the runs of a schedule, or the owners of partitions')
    .option('--json', 'print one JSON object')
    .addHelpText('after', `\nExits with ${EXIT.nothing} if the store has no record of the key.`)
  withStore(command).action(async (key: string, options: StoreOptions & { json?: boolean }) => {
    checkKey(key)
    const { records, owners, task, set, nowMs } = await withOpenStore(options, (store) => read(store, key))
    const record = records(key)
    const schedule = scheduleInfoOf(key, records)
    const terms = task?.kind === 'leader' ? task.terms : undefined
    if (!record && !owners && !schedule && !terms && !set)
      throw new CliError(
        EXIT.nothing,
        `the store has no record of the key ${quote(key)}: check the store URL, and the name with holdfast ls --all`,
      )
    if (options.json) {
      const { members, partitions } = owners ?? {}
      process.stdout.write(
        jsonText({ key, ...(record && recordAsJson(record)), members, partitions, ...schedule, ...set, terms }),
      )
      return
    }
    const lines: Line[] = [['key', shownName(key)]]
    if (record) lines.push(...recordLines(record))
    if (schedule) lines.push(...scheduleLines(schedule, task, nowMs))
    if (set) lines.push(['entries', String(set.entries)])
    if (owners) lines.push(...partitionLines(owners))
    process.stdout.write(lines.map(([name, value]) => `${name.padEnd(12)} ${value}\n`).join(''))
    const { runs = [] } = schedule?.scheduleDetails ?? {}
    if (runs.length > 0) process.stdout.write(`\n${runsTable(runs)}`)
    if (task?.kind === 'schedule') process.stdout.write(rerunAdvice(task, nowMs))
    if (terms?.length) process.stdout.write(`\n${termsTable(terms)}`)
    if (set) process.stdout.write(setProblemsText(set))
  })
}

async function read(store: LeaseStore, key: string) {
  const [records, owners] = await Promise.all([readRecords(store, key), readPartitions(store, key)])
  const nowMs = Date.now()
  const task = taskFactsOf(key, records, nowMs)
  // A listing can be slow on a large store, so a key that is known as something else is spared it.
  const isKnown = task !== undefined || owners !== undefined || records(key)?.state === 'held'
  const set = !isKnown || setFactsOf(key, records) ? await readSet(store, key, records) : undefined
  return { records, owners, task, set, nowMs }
}

type Line = [name: string, value: string]

function scheduleLines(schedule: ScheduleFields, task: TaskFacts | undefined, nowMs: number): Line[] {
  const { pattern = '-', timezone, lastSuccess, failuresInARow, nextAttemptAt } = schedule.scheduleDetails
  return [
    ['schedule', printable(timezone === undefined ? pattern : `${pattern} (${timezone})`)],
    ['last success', timeOf(lastSuccess)],
    ['failures', failuresInARow > 1 ? `${failuresInARow} in a row` : String(failuresInARow)],
    ...scheduleCells(schedule, task, nowMs).map((cell, i): Line => [SCHEDULE_FIELDS[i] ?? '', cell]),
    ...(nextAttemptAt === undefined ? [] : [['next attempt', timeOf(nextAttemptAt)] satisfies Line]),
  ]
}

function recordLines(record: LeaseRecord): Line[] {
  const lines: Line[] = [
    ['state', `${record.state}${record.revoked ? ', revoked' : ''}`],
    ...(record.holders?.map(sharedHolderLine) ?? soleHolderLines(record)),
    ['changes', String(record.changes)],
    ['waiting', waitingOf(record)],
  ]
  if (record.meta !== null && !record.holders) lines.push(['meta', printable(metaText(record.meta))])
  return lines
}

function soleHolderLines(record: LeaseRecord): Line[] {
  const held = record.state === 'held'
  return [
    [held ? 'holder' : 'last holder', shownName(record.holder) || '-'],
    ['token', String(record.token)],
    ['left', held ? `${leftOf(record)} of ${roughDuration(record.ttlMs)}` : '-'],
    ['held for', held ? roughDuration(record.heldMs) : '-'],
  ]
}

function sharedHolderLine({ holder, token, limit, heldMs, remainingMs, meta }: HolderRecord): Line {
  const times = `held for ${roughDuration(heldMs)}, ${roughDuration(remainingMs)} left`
  const more = meta === null ? '' : `, meta ${printable(metaText(meta))}`
  return ['holder', `${shownName(holder)} (token ${token}, limit ${limit}, ${times}${more})`]
}

function partitionLines({ partitions, shares }: PartitionOwners): Line[] {
  const lines = shares.map(({ holder, partitions: owned }): Line => {
    const numbers = owned.join(', ')
    return holder === null ? ['no owner', numbers] : ['owner', `${shownName(holder)}: ${numbers || 'none'}`]
  })
  return [['partitions', String(partitions.length)], ...lines]
}
