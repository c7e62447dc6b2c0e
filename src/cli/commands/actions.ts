// `holdfast run-now`, `pause`, `resume` and `forget`: an operator's actions on tasks.
import type { Command } from 'commander'
import { createLeases, InvalidArgumentError, type OperatorClient } from '../../index.js'
import { CliError, EXIT } from '../exit.js'
import { quote, shownName } from '../text.js'
import { checkKey } from './key.js'
import { type StoreOptions, withOpenStore, withStore } from './options.js'

const NO_SCHEDULE = `Exits with ${EXIT.nothing} if the store has no schedule with that name.`
const RETRY = {
  done: 'has a retry requested; check its time and progress with holdfast show',
  unchanged: 'already has a run requested, so no retry was added; repeat this command after that run',
}

/** `done` follows the name in the output. `unchanged` does if there was nothing to do. */
const ACTIONS = [
  {
    command: 'run-now',
    method: 'runNow',
    description: 'request one extra run of a schedule, or repeat a failed run',
    help: `A process starts the run within 30 seconds, or after the current run, even if the schedule is paused.
${NO_SCHEDULE} So does --retry if there is nothing to retry.`,
    done: 'has a run requested; check its progress with holdfast show',
    unchanged: 'already has a run requested; it starts when a process with this schedule is available',
  },
  {
    command: 'pause',
    method: 'pause',
    description: 'pause a schedule, so that no scheduled runs start',
    help: `A run in progress continues. Processes on Holdfast 0.3.0 or older ignore the pause.\n${NO_SCHEDULE}`,
    done: 'is paused',
    unchanged: 'was already paused',
  },
  {
    command: 'resume',
    method: 'resume',
    description: 'resume a paused schedule',
    help: `Runs that were due during the pause are skipped.\n${NO_SCHEDULE}`,
    done: 'is resumed',
    unchanged: 'was not paused',
  },
  {
    command: 'forget',
    method: 'forget',
    description: 'delete the records of a removed schedule, election or set of partitions',
    help: `Exits with ${EXIT.held} if a process uses the name. For a schedule, this check takes up to 30 seconds.
Exits with ${EXIT.nothing} if the store has no task with that name.`,
    done: 'is forgotten',
    unchanged: undefined,
  },
] as const

export function addActions(program: Command): void {
  for (const { command: name, method, description, help, done, unchanged } of ACTIONS) {
    const command = program
      .command(name)
      .usage('[options] KEY')
      .argument('<key>')
      .description(description)
      .addHelpText('after', `\n${help}`)
    if (method === 'runNow') command.option('--retry', 'repeat the latest failed run, with its own scheduled time')
    withStore(command).action(async (key: string, options: StoreOptions & { retry?: boolean }) => {
      checkKey(key)
      const unknown = (what: string) =>
        new CliError(
          EXIT.nothing,
          `the store has no ${what} ${quote(key)}: check the store URL, and the name with holdfast ls`,
        )
      const hasChanged = await withOpenStore(options, async (_, store) => {
        const leases = createLeases({ store, closeStore: false, onEvent() {} })
        return (options.retry ? retry(leases, key) : leases[method](key)).finally(() => leases.close())
      }).catch((error: unknown) => {
        throw error instanceof InvalidArgumentError && error.option === 'name' ? unknown('schedule') : error
      })
      if (!hasChanged && unchanged === undefined) throw unknown('schedule, election or partition set named')
      process.stdout.write(
        `${shownName(key)} ${(options.retry ? RETRY : { done, unchanged })[hasChanged ? 'done' : 'unchanged']}\n`,
      )
    })
  }
}

/** Returns false if a request is already waiting. */
async function retry(leases: OperatorClient, key: string): Promise<boolean> {
  if (await leases.runNow(key, { retry: true })) return true
  if ((await leases.inspect(key)).scheduleDetails?.requestedAt !== undefined) return false
  const why = 'each of its last ten runs has succeeded, was repeated or is in progress'
  throw new CliError(EXIT.nothing, `${quote(key)} has nothing to retry: ${why}. For an extra run, omit --retry`)
}
