// `holdfast demo`: shows with three real processes why a lease needs a fence.
import type { Command } from 'commander'
import { chooseStore, connect } from '../connect.js'
import { createNarrator, wantsColours } from '../demo/narrator.js'
import { type DemoStore, runDemo } from '../demo/steps.js'
import { CliError, EXIT } from '../exit.js'

const HELP = `
Processes a and b each want to write a report. A third process, db, stores the leases and two
records of the report, one with a fence and one without.

By default the store's clock is simulated, so the demo takes a second. With --store it runs in real
time on your store, with a temporary key and a TTL of 3s. --store without a URL selects the store
that the other commands use.`

export function addDemo(program: Command): void {
  program
    .command('demo')
    .description('see what happens when a lease holder freezes')
    .option('--store [url]', 'run it in real time on this store, such as sqlite:./leases.db')
    .option('--json', 'print one JSON object per line')
    .option('--no-color', 'disable colours (same as NO_COLOR)')
    .addHelpText('after', HELP)
    .action(async (options: { store?: string | true; json?: boolean; color: boolean }) => {
      if (process.platform === 'win32')
        throw new CliError(EXIT.internal, 'demo needs SIGSTOP, which Windows does not have: use WSL')
      const target = options.store === undefined ? { storeUrl: null, fenced: true } : await checkStore(options.store)
      await runDemo(target, createNarrator(options.json === true, wantsColours(options.color)))
    })
}

/** Opens the store once, so that an invalid URL is reported before any process starts. */
async function checkStore(option: string | true): Promise<DemoStore> {
  const choice = chooseStore(option === true ? undefined : option)
  const { store, registers } = await connect(choice)
  await store.close()
  return { storeUrl: choice.url, fenced: registers !== undefined }
}
