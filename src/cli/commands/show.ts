// `holdfast show KEY`: prints the holders and waiters of a key, the last run of a schedule, or the owners of
// partitions.
import type { Command } from 'commander'
import type { LeaseRecord } from '../../index.js'
import type { HolderRecord } from '../../protocol/contract.js'
import { scheduleOf } from '../../tasks/inspect.js'
import { CliError, EXIT } from '../exit.js'
import { jsonText, printable, quote, roughDuration, shownName } from '../text.js'
import { checkKey } from './key.js'
import { type PartitionOwners, readPartitions, readProgress } from './library-keys.js'
import { type StoreOptions, withOpenStore, withStore } from './options.js'
import { leftOf, recordAsJson, waitingOf } from './records.js'
import { SCHEDULE_FIELDS, scheduleCells } from './schedule-info.js'

export function addShow(program: Command): void {
  const command = program
    .command('show')
    .usage('[options] KEY')
    .argument('<key>')
    .description('show the holders of a key, the last run of a schedule, or the owners of partitions')
    .option('--json', 'print one JSON object')
    .addHelpText('after', `\nExits with ${EXIT.nothing} when the store knows nothing of the key.`)
  withStore(command).action(async (key: string, options: StoreOptions & { json?: boolean }) => {
    checkKey(key)
    const [record, owners, progress] = await withOpenStore(options, (store) =>
      Promise.all([store.inspect(key), readPartitions(store, key), readProgress(store, key)]),
    )
    const schedule = scheduleOf(progress, record)
    if (!record && !owners && !schedule)
      throw new CliError(EXIT.nothing, `the store knows nothing of the key ${quote(key)}`)
    if (options.json) {
      process.stdout.write(jsonText({ key, ...(record && recordAsJson(record)), ...owners, schedule }))
      return
    }
    const lines: Line[] = [['key', shownName(key)]]
    if (record) lines.push(...recordLines(record))
    if (schedule) lines.push(...scheduleCells(schedule).map((cell, i): Line => [SCHEDULE_FIELDS[i] ?? '', cell]))
    if (owners) lines.push(...partitionLines(owners))
    process.stdout.write(lines.map(([name, value]) => `${name.padEnd(12)} ${value}\n`).join(''))
  })
}

type Line = [name: string, value: string]

function recordLines(record: LeaseRecord): Line[] {
  const lines: Line[] = [
    ['state', `${record.state}${record.revoked ? ', revoked' : ''}`],
    ...(record.holders?.map(sharedHolderLine) ?? soleHolderLines(record)),
    ['changes', String(record.changes)],
    ['waiting', waitingOf(record)],
  ]
  if (record.meta !== null && !record.holders) lines.push(['meta', printable(JSON.stringify(record.meta))])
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
  const more = meta === null ? '' : `, meta ${printable(JSON.stringify(meta))}`
  return ['holder', `${shownName(holder)} (token ${token}, limit ${limit}, ${times}${more})`]
}

function partitionLines({ members, partitions }: PartitionOwners): Line[] {
  const owners = new Set([...members, ...partitions.map(({ holder }) => holder)])
  const lines = [...owners].map((owner): Line => {
    const numbers = partitions.flatMap(({ partition, holder }) => (holder === owner ? [partition] : [])).join(', ')
    return owner === null ? ['no owner', numbers] : ['owner', `${shownName(owner)}: ${numbers || 'none'}`]
  })
  return [['partitions', String(partitions.length)], ...lines]
}
