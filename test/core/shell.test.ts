// @module-tag servers
// Warnings and logs suggest `holdfast` commands that contain the name of a schedule. Operators paste them into a shell,
// so a command must pass on the name exactly, or must not be printed.
import { expect, it } from 'vitest'
import { createLeases } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { rerunCommand } from '../../src/tasks/schedule/rerun-command.js'
import { VirtualClock } from '../../src/testing/index.js'
import { createWorkspace } from '../cli/harness.js'
import { waitUntil } from '../servers/waiting.js'
import { captureWarnings } from './capture-warnings.js'
import { parseWithShell } from './shell-arguments.js'

const NAMES_WITH_SHELL_SYNTAX = ['a  b', "Ada's", '$HOME `echo x` "*" \\n!', '~', '#1', '{a,b}']
const UNPRINTABLE_NAMES = ['größe 👩‍💻', 'a\tb\nc', '\x1b[0m', '\t7 100%s \\n it\'s "$HOME" `x` ) !']

it.each([...NAMES_WITH_SHELL_SYNTAX, ...UNPRINTABLE_NAMES])(
  'the rerun command for the schedule %j is one printable line that sh and bash parse correctly',
  (name) => {
    const command = rerunCommand(name, 1)

    expect(command).not.toMatch(/\p{C}/u)
    for (const shell of ['sh', 'bash'])
      expect(parseWithShell(command, shell)).toEqual(['run-now', name, '--scheduled-for', '1970-01-01T00:00:00.001Z'])
  },
)

// A shell's `$(…)` drops trailing newlines, and `printf` takes a leading `-` for an option.
it.each(['a\tb\n\n', '\n', '-\t'])(
  'the rerun command keeps the first and the last character of the name %j',
  (name) => {
    expect(parseWithShell(rerunCommand(name, 1))).toContain(name)
  },
)

async function failRunAndGetWarning(name: string, message = 'the mail server is down'): Promise<string> {
  const warnings = captureWarnings()
  const clock = new VirtualClock()
  const leases = createLeases({ store: memoryStore({ clock }), clock })
  leases.schedule(name, 1_000, () => Promise.reject(new Error(message)))

  await clock.advance(1_500)
  await leases.close()
  return warnings[0] ?? ''
}

it.each(['expire-password=90d', "password='; echo x; '", 'sync redis://app:secret@db', 'a pwd='])(
  'the warning for the schedule %j has no rerun command, because password masking would corrupt it',
  async (name) => {
    const warning = await failRunAndGetWarning(name)

    expect(warning).toContain('repeat the run with the command that `holdfast check` prints')
    expect(warning).not.toContain('run-now')
  },
)

it.each(["bad password='abc", 'cannot reach redis://app:x'])(
  'masking the password in the error %j does not corrupt the rerun command after it',
  async (message) => {
    // The command contains the character that could end the password: a quote around `a b`, or the `@`.
    const name = message.includes("'") ? 'a b' : 'a@b'

    const warning = await failRunAndGetWarning(name, message)

    const [, command = ''] = /`(holdfast run-now .*)`/.exec(warning) ?? []
    expect(parseWithShell(command)).toEqual(['run-now', name, '--scheduled-for', expect.any(String)])
  },
)

it('after a skipped run, holdfast schedule prints an exact command, or none if the name looks like a password', async () => {
  const workspace = createWorkspace()
  const logUntilSkippedRun = async (name: string): Promise<string> => {
    // The job is due every second and takes 1.2 s, so the next run is skipped.
    const worker = workspace.start('schedule', name, '* * * * * *', '--', 'sleep', '1.2')
    await waitUntil('a skipped run', () => worker.stderr().includes('to backfill this run: '))
    worker.kill('SIGTERM')
    return (await worker.exited).stderr
  }

  const name = `$HOME's \`echo x\` ${'long '.repeat(20)}`
  const [exactLog, maskedLog] = await Promise.all([logUntilSkippedRun(name), logUntilSkippedRun('expire-password=90d')])

  expect(parseWithShell(/; see (.*)/.exec(exactLog)?.[1] ?? '')).toEqual(['show', name])
  expect(maskedLog).toContain(
    '; see holdfast check\nholdfast: to backfill this run: the command that holdfast check prints\n',
  )
})
