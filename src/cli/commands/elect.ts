// `holdfast elect KEY -- COMMAND…`: keeps a command running on exactly one of the machines that call this.
import type { Command } from 'commander'
import { JobFailure } from '../run/failure.js'
import { addJobOptions, type JobOptions, parseJob, splitAtDoubleDash } from '../run/job.js'
import { serve } from '../run/service.js'

const USAGE = 'holdfast elect KEY -- COMMAND…'

/**
 * The library's `elect` runs a callback on the leader, and reports a failure if the callback returns within this time.
 * That message is meant for programmers. So when COMMAND ends that early, the callback below throws its own error.
 */
const SHORTEST_TERM_MS = 1_000

const HELP = `
Example, on every machine:
  holdfast elect mailer -- ./mailer.sh

One machine runs COMMAND and the others stand by. COMMAND must stay in the foreground. When it
exits, a standby starts it immediately. If there is no standby, this machine restarts it after a
second, backing off to a minute if it keeps failing. If the leader crashes or freezes, another
machine takes over within --ttl.

SIGINT and SIGTERM are forwarded to COMMAND. Once it has exited, holdfast releases the lease and
exits with 0. For environment variables and the watchdog, see holdfast run --help.`

export function addElect(program: Command): void {
  const command = program
    .command('elect')
    .usage('[options] KEY -- COMMAND…')
    .argument('[key]', 'the name of the election')
    .argument('[command...]', 'the program and its arguments, after --')
    .description('keep a command running on one machine at a time')
    .addHelpText('after', HELP)

  addJobOptions(command).action(async () => {
    const options = command.opts<JobOptions>()
    const job = parseJob(splitAtDoubleDash(command.args, USAGE), options, USAGE)
    await serve(job, options, (leases, runCommand) =>
      leases.elect(job.key, async (lease) => {
        const startedAtMs = performance.now()
        const { code, isShutdown } = await runCommand(lease)
        if (isShutdown) return
        if (code !== 0) throw new JobFailure(`COMMAND exited with ${code}`)
        if (performance.now() - startedAtMs < SHORTEST_TERM_MS)
          throw new JobFailure('COMMAND exited within a second, but must keep running in the foreground')
      }),
    )
  })
}
