// `holdfast run-now`, `pause`, `resume` and `forget`: an operator's actions on tasks.
import type { Command } from 'commander'
import { createLeases, InvalidArgumentError } from '../../index.js'
import { CliError, EXIT } from '../exit.js'
import { quote, shownName } from '../text.js'
import { checkKey } from './key.js'
import { type StoreOptions, withOpenStore, withStore } from './options.js'

const NO_SCHEDULE = `Exits with ${EXIT.nothing} if the store has no schedule with that name.`

/** `done` follows the name in the output. `unchanged` does if there was nothing to do. */
const ACTIONS = [
  {
    command: 'run-now',
    method: 'runNow',
    description: 'request one extra run of a schedule',
    help: `A process starts the run within 30 seconds, or after the current run, even if the schedule is paused.\n${NO_SCHEDULE}`,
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
    withStore(command).action(async (key: string, options: StoreOptions) => {
      checkKey(key)
      const unknown = (what: string) =>
        new CliError(
          EXIT.nothing,
          `the store has no ${what} ${quote(key)}: check the store URL, and the name with holdfast ls`,
        )
      const hasChanged = await withOpenStore(options, async (_, store) => {
        const leases = createLeases({ store, closeStore: false, onEvent() {} })
        return leases[method](key).finally(() => leases.close())
      }).catch((error: unknown) => {
        throw error instanceof InvalidArgumentError && error.option === 'name' ? unknown('schedule') : error
      })
      if (!hasChanged && unchanged === undefined) throw unknown('schedule, election or partition set named')
      process.stdout.write(`${shownName(key)} ${hasChanged ? done : unchanged}\n`)
    })
  }
}
