// `holdfast watch KEY`: prints a line each time the key's lease changes, until Ctrl-C.

import type { Command } from 'commander'
import { systemClock } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import type { LeaseRecord } from '../../index.js'
import { EXIT } from '../exit.js'
import { onStopRequest } from '../stop-request.js'
import { escapeName, roughDuration } from '../text.js'
import { checkKey } from './key.js'
import { currentHolders, formatHolderNames, recordAsJson } from './lease-info.js'
import { addStoreOption, type StoreOptions, withOpenStore } from './options.js'

const POLL_INTERVAL_MS = 250

const HELP = `
Prints the current state, then a line when the key is acquired, revoked, released or expires, or
its waiters change. It polls four times a second, so a very short lease shows only in the change
count. With --json an unknown key is printed as null. Ctrl-C exits with 0.`

export function addWatch(program: Command): void {
  const command = program
    .command('watch')
    .usage('[options] KEY')
    .argument('<key>')
    .description('print a line whenever a lease changes, until Ctrl-C')
    .option('--json', 'print one JSON object per line')
    .addHelpText('after', HELP)

  addStoreOption(command).action(async (key: string, options: StoreOptions & { json?: boolean }) => {
    checkKey(key)
    await withOpenStore(options, async (store) => {
      const stop = new AbortController()
      onStopRequest(() => stop.abort())

      let previousFingerprint: string | undefined
      while (!stop.signal.aborted) {
        const record = await store.inspect(key)
        const fingerprint = buildFingerprint(record)
        if (fingerprint !== previousFingerprint)
          process.stdout.write(
            options.json ? `${JSON.stringify(record && recordAsJson(record))}\n` : `${formatLine(key, record)}\n`,
          )
        previousFingerprint = fingerprint
        await sleep(systemClock, POLL_INTERVAL_MS, { signal: stop.signal })
      }
    })
    process.exitCode = EXIT.ok
  })
}

/** Leaves out what changes with renewals and the passing of time. */
function buildFingerprint(record: LeaseRecord | null): string {
  if (record === null) return ''
  const { state, token, changes, revoked, waiters } = record
  return JSON.stringify([
    state,
    token,
    changes,
    revoked,
    currentHolders(record).length,
    waiters.map(({ holder }) => holder),
  ])
}

function formatLine(key: string, record: LeaseRecord | null): string {
  const time = new Date().toISOString()
  if (record === null) return `${time}  ${escapeName(key)}  unknown`

  const { token, changes } = record
  const waiting = record.waiters.length === 0 ? '' : `, ${record.waiters.length} waiting`
  const details = `token ${token}, ${changes} ${changes === 1 ? 'change' : 'changes'}${waiting}`
  if (record.state === 'free') return `${time}  ${escapeName(key)}  free (${details})`
  const revoked = record.revoked ? ', revoked' : ''
  return `${time}  ${escapeName(key)}  held by ${formatHolderNames(record)} (${details}, ${roughDuration(record.remainingMs)} left${revoked})`
}
